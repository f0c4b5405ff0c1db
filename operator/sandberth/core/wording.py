"""Helpers for the text of messages."""


def counted(count: int, one: str, many: str = "") -> str:
    """Return a number with its noun: `1 node`, `3 nodes`."""
    plural = many or f"{one}s"
    noun = one if count == 1 else plural
    return f"{count} {noun}"
