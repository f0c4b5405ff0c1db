"""The `recovery` of the Sandboxes that the tests' builders make."""


def recreating(spec):
    """Return a Sandbox's spec that asks for Recreate, unless it has a `recovery` of its own.

    With the default, Never, a test that expects no second Pod would pass even if the operator took an exit for a loss.
    """
    return {"recovery": "Recreate"} | spec
