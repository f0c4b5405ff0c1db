"""The kopf handlers: every change of a Sandbox, a NodeCapacity, a Node or the flags enters the operator here.

A handler updates the cache, which queues the objects to reconcile (`application.py`). Only `on.event` handlers are
used: kopf's other handlers write annotations or finalizers, at least one more request for each Sandbox.
"""

from typing import Any

import kopf

from sandberth.control.cache.flags import FlagSource
from sandberth.control.cache.streams import Streams
from sandberth.kube.names import GROUP, NODECAPACITIES, SANDBOXES, VERSION


def registry_for(streams: Streams, flags: FlagSource) -> kopf.OperatorRegistry:
    """Return the handlers of one operator."""
    registry = kopf.OperatorRegistry()

    @kopf.on.event(GROUP, VERSION, SANDBOXES, registry=registry)
    async def sandbox_changed(event: kopf.RawEvent, **_: Any) -> None:
        """Queue the Sandbox for `Reconciler.reconcile`."""
        streams.heard[SANDBOXES] += 1
        streams.observe_sandbox(event["object"], deleted=event["type"] == "DELETED")

    @kopf.on.event(GROUP, VERSION, NODECAPACITIES, registry=registry)
    async def capacity_changed(event: kopf.RawEvent, **_: Any) -> None:
        """Reconcile the accounting with the node's load report, and apply the node's settings."""
        streams.heard[NODECAPACITIES] += 1
        streams.observe_capacity(event["object"], deleted=event["type"] == "DELETED")

    @kopf.on.event("", "v1", "nodes", registry=registry)
    async def node_changed(event: kopf.RawEvent, **_: Any) -> None:
        """Reconcile on a node status update: its NodeCapacity, its Sandboxes, and Sandboxes that wait for room."""
        streams.heard["nodes"] += 1
        streams.observe_node(event["object"], deleted=event["type"] == "DELETED")

    @kopf.on.event("", "v1", "configmaps", registry=registry)
    async def flags_changed(event: kopf.RawEvent, **_: Any) -> None:
        """Use the new feature flags from the next placement on."""
        if event["type"] == "DELETED":
            flags.deleted(event["object"])
        else:
            flags.observe(event["object"])

    return registry
