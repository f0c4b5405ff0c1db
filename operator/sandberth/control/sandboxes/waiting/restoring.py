"""Rebuilds the queues for a new leader, from the statuses of the Sandboxes and the ages of their Pods."""

from collections.abc import Iterable
from contextlib import suppress

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.waiting.order import group_key
from sandberth.control.sandboxes.waiting.queues import WaitQueues
from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.core.errors import SandberthError
from sandberth.kube.names import PlacedReason, SandboxCondition
from sandberth.kube.podbuilding.admitted import as_admitted
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.podrequests import PodSpecError


async def restore_queues(state: State, waits: WaitQueues, waiting: Iterable[Work]) -> None:
    """Give the Sandboxes that waited under an earlier leader their positions back, before any of them is tried."""
    last_placements = _last_placements(state)

    def turn_of(work: Work) -> tuple[float, int]:
        # Namespaces take turns. One joins at the back when its first Sandbox begins to wait, and goes there again
        # whenever it gets a Pod. So the later of these two times gives its position.
        ticket = work.ticket
        created = (ticket.created_s, ticket.first_version)
        last_placed = last_placements.get(ticket.namespace, (0, 0))
        return max(created, last_placed)

    classes: set[str] = set()
    for work in sorted(waiting, key=turn_of):
        try:
            requirements = requirements_of(work.sandbox.spec, namespace=work.sandbox.namespace)
        except PodSpecError:
            continue
        if (pod := state.pod_of(work.uid)) is not None:
            requirements = as_admitted(requirements, pod)
        classes.add(requirements.priority_class)
        placed = work.status.condition(SandboxCondition.PLACED)
        if placed is not None and placed.reason == PlacedReason.QUOTA_EXCEEDED:
            waits.for_quota.join(work.ticket, quota_demand(work.sandbox.spec), placed.message)
        else:
            waits.for_node.add(work.ticket, group_key(requirements, frozenset()))
    classes.discard("")
    if classes:
        with suppress(SandberthError):  # Each reconcile tries again.
            await waits.priorities.refresh(max(classes))  # Any name will do, because a refresh reads all classes.
    # Each placement changes the turns. Without a round, every Sandbox of a group might find another one ahead of it
    # when it is reconciled, so that none would look for a node.
    waits.for_node.run_round()


def _last_placements(state: State) -> dict[str, tuple[float, int]]:
    """Return the creation time and resourceVersion of each namespace's newest placed Pod."""
    newest: dict[str, tuple[str, int]] = {}
    for pod in state.stores.pods:
        if pod.owner_uid is not None and pod.unbound is None:
            newest_so_far = newest.get(pod.namespace, ("", 0))
            newest[pod.namespace] = max((pod.created_at, pod.resource_version), newest_so_far)
    placements = {}
    for namespace, (created_at, version) in newest.items():
        created = moment(created_at)
        if created is not None:
            placements[namespace] = (created.timestamp(), version)
    return placements
