"""What a change in one stream means for what is known: the fleet, the ledger, and whose Pod is whose.

Nothing here queues, wakes or writes. Controllers subscribe for that.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, TypeGuard

from sandberth.control.cache.accounting import allocation_of, report_of
from sandberth.control.cache.cluster import State
from sandberth.control.cache.streams import CachedSandbox
from sandberth.core.fleet import Node as FleetNode
from sandberth.core.node import NodeSettings
from sandberth.kube.nodecapacity import NodeCapacity
from sandberth.kube.nodecapacity import Report as ReportModel
from sandberth.kube.nodes import Node, node_facts
from sandberth.kube.pods import PodFacts, decode_pod

LOG = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class CapacityChange:
    """What a NodeCapacity changed on its node: the administrator's settings; whether its view is due to be written."""

    node: FleetNode
    settings_changed: bool
    view_is_due: bool
    has_new_report: bool


@dataclass(frozen=True, slots=True)
class NodeChange:
    """A Node that is new or fares differently than before."""

    node: FleetNode
    is_new: bool
    readiness_changed: bool


class Subscriber(Protocol):
    """Is called after a change was applied to the fleet."""

    def node_changed(self, change: NodeChange) -> None:
        """A Node was added, or changed in a way that matters for placement."""

    def node_deleted(self, node: Node) -> None:
        """A Node was deleted."""

    def capacity_changed(self, change: CapacityChange) -> None:
        """The NodeCapacity of a known Node changed."""

    def flags_changed(self) -> None:
        """Other flags are in force."""


class EventHandlers:
    """Keeps one state in step with its streams, of which it hears everything first.

    `seen_s` tells when a report was first seen, by our own monotonic clock: now, for whoever follows the stream.
    """

    def __init__(self, state: State, seen_s: Callable[[ReportModel], float] | None = None) -> None:
        self._state = state
        self._seen_s = seen_s or (lambda _: state.now_s())
        self._subscribers: list[Subscriber] = []

    def connect(self) -> None:
        """Follow the streams. Call it before anything else subscribes to them."""
        streams = self._state.streams
        streams.nodes.subscribe(self.node)
        streams.capacities.subscribe(lambda _, new: self.capacity(new))
        streams.pods.subscribe(self.pod)
        streams.sandboxes.subscribe(self.sandbox)

    def subscribe(self, subscriber: Subscriber) -> None:
        """Add a controller."""
        self._subscribers.append(subscriber)

    def flags(self) -> None:
        """Pass on that the flags have changed."""
        for subscriber in self._subscribers:
            subscriber.flags_changed()

    # --- Nodes and NodeCapacities ---

    def node(self, old: Node | None, new: Node | None) -> None:
        """Take in a Node."""
        fleet = self._state.fleet
        if new is None:
            if old is not None:
                fleet.forget_node(old.metadata.uid)
                for subscriber in self._subscribers:
                    subscriber.node_deleted(old)
            return
        facts = node_facts(new)
        known = fleet.nodes.get(facts.uid)
        was_ready = known is not None and known.facts.ready
        if not fleet.observe_node(facts):
            return
        if known is None:
            self.capacity(self._state.streams.capacities.by_name("", facts.name))
        for subscriber in self._subscribers:
            subscriber.node_changed(NodeChange(fleet.nodes[facts.uid], known is None, was_ready != facts.ready))

    def capacity(self, capacity: NodeCapacity | None) -> None:
        """Give a node its administrator's settings and its newest report."""
        if capacity is None:
            return
        fleet = self._state.fleet
        node = fleet.by_name(capacity.name)
        if node is None or capacity.owner_node_uid != node.facts.uid:
            return
        spec, status = capacity.spec, capacity.status
        settings = NodeSettings(spec.overcommit_percent, spec.max_sandboxes, spec.max_starting, spec.unschedulable)
        settings_changed, last = fleet.set_settings(node.facts.uid, settings), node.account.report
        if status.report is not None:
            self._report(capacity, status.report, node)
        has_new_report = node.account.report is not last
        view_is_due = status.view is None or (has_new_report and last is None)
        for subscriber in self._subscribers:
            subscriber.capacity_changed(CapacityChange(node, settings_changed, view_is_due, has_new_report))

    def _report(self, capacity: NodeCapacity, report: ReportModel, node: FleetNode) -> None:
        last, reports = node.account.report, self._state.metrics.reports
        if last is not None and (last.history, last.version) == (capacity.uid, report.version):
            return
        if report.node_uid != node.facts.uid:
            reports.labels("other-node").inc()
            return
        zombies = node.account.zombies
        try:
            taken = self._state.fleet.accept_report(report_of(capacity.uid, report), self._seen_s(report))
        except ValueError as error:
            LOG.warning("The report of NodeCapacity %s cannot be read: %s; the one before holds", capacity.name, error)
            reports.labels("unreadable").inc()
            return
        reports.labels("taken" if taken else "outdated").inc()
        if node.account.zombies > zombies:
            LOG.warning(
                "Node %s still runs %d sandboxes whose Pods are gone, as after a force-delete.",
                capacity.name,
                node.account.zombies,
            )

    # --- Pods and their Sandboxes ---

    def decode_pod(self, content: bytes) -> PodFacts:
        """Return a Pod; one that names a Sandbox of another namespace as its owner is not that Sandbox's.

        The API server takes any owner that a Pod names, and the garbage collector removes such a Pod only later.
        """
        pod = decode_pod(content)
        owner = None if pod.owner_uid is None else self._state.streams.sandboxes.get(pod.owner_uid)
        return pod if owner is None else _disowned_elsewhere(pod, owner)

    def sandbox(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        """Have the Pods that were seen before the Sandbox that they name read again: the streams have no order."""
        if old is not None or new is None:
            return
        pods = self._state.streams.pods
        for uid in tuple(self._state.pods_of.get(new.uid, ())):
            pod = pods.get(uid)
            if pod is not None and pod.namespace != new.namespace:
                pods.revise(_disowned_elsewhere(pod, new))

    def pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        """Have the index and the ledger hold what a Pod holds from now on."""
        pod, ledger = new or old, self._state.ledger
        if pod is None:
            return
        if lost_its_owner(old, pod):
            self._index(old, present=False)
            ledger.pod_ended(old.uid, old.attempt_id, old.node_name)
        self._index(pod, present=new is not None)
        if new is None or new.terminal:
            ledger.pod_ended(pod.uid, pod.attempt_id, pod.node_name)
        elif pod.node_name:
            ledger.pod_observed(allocation_of(pod))
        elif old is not None and old.owner_uid is None:  # kube-scheduler may have meant to bind it where it was counted
            ledger.pod_ended(old.uid, None, old.node_name)
        ledger.pods_passed(self._state.streams.pods.resource_version)

    def _index(self, pod: PodFacts, *, present: bool) -> None:
        owner, pods_of = pod.owner_uid, self._state.pods_of
        if owner is None:
            return
        if present:
            pods_of.setdefault(owner, set()).add(pod.uid)
            return
        siblings = pods_of.get(owner)
        if siblings is not None:
            siblings.discard(pod.uid)
            if not siblings:
                del pods_of[owner]


def lost_its_owner(old: PodFacts | None, pod: PodFacts) -> TypeGuard[PodFacts]:
    """Return whether a Pod lost its Sandbox as owner (`kubectl delete --cascade=orphan`): it is somebody else's now."""
    return old is not None and old.owner_uid is not None and pod.owner_uid != old.owner_uid


def _disowned_elsewhere(pod: PodFacts, owner: CachedSandbox) -> PodFacts:
    if owner.namespace == pod.namespace:
        return pod
    LOG.warning(
        "Pod %s/%s: metadata.ownerReferences names a Sandbox of another namespace, %s; it counts as nobody's.",
        pod.namespace,
        pod.name,
        owner.namespace,
    )
    return pod.disowned()
