"""Lets a test call kopf handlers without running kopf."""

from unittest import mock

import kopf


def kopf_handlers(register):
    """Return the event handlers that `register` adds to its registry, by group, version and plural."""
    handlers = {}
    own_registry = kopf.OperatorRegistry()

    def on_event(*resource, registry):
        assert registry is own_registry
        return lambda handler: handlers.setdefault(resource, handler)

    with mock.patch.object(kopf.on, "event", on_event):
        register(own_registry)
    return handlers
