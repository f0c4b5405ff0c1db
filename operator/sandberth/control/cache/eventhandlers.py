"""Applies changes from the stores to the fleet, the ledger and the index of Pods by Sandbox.

This module queues no work and writes nothing to the API server. The controllers that subscribe to it do that.
"""

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol, TypeGuard

from sandberth.control.cache.accounting import allocation_of, image_use_of, nomination_of, report_of, start_of
from sandberth.control.cache.cluster import State
from sandberth.control.cache.stores import CachedSandbox
from sandberth.core.accounting.usage import YOUNG_SECONDS
from sandberth.core.nodes.facts import NodeSettings
from sandberth.core.nodes.report import DEFAULT_INTERVAL_SECONDS
from sandberth.core.placement.fleet import Node as FleetNode
from sandberth.kube.resources.nodecapacity import FailingStarts, NodeCapacity, StoredReport
from sandberth.kube.resources.nodes import NodeObject, node_facts
from sandberth.kube.resources.objects import moment
from sandberth.kube.resources.poddecoding import decode_pod
from sandberth.kube.resources.pods import NO_PLATFORM, PodFacts

LOG = logging.getLogger(__name__)


@dataclass(frozen=True, slots=True)
class CapacityChange:
    """The effects of a NodeCapacity update on its node."""

    node: FleetNode
    settings_changed: bool
    view_is_due: bool
    has_new_report: bool


@dataclass(frozen=True, slots=True)
class NodeChange:
    """A Node was added, or its schedulability changed."""

    node: FleetNode
    is_new: bool
    readiness_changed: bool


class Subscriber(Protocol):
    """The interface of a controller that reacts to changes of nodes and flags."""

    def handle_node_change(self, change: NodeChange) -> None:
        """React to a Node that was added, or changed in a way that matters for placement."""

    def handle_node_deletion(self, node: NodeObject) -> None:
        """React to the deletion of a Node."""

    def handle_capacity_change(self, change: CapacityChange) -> None:
        """React to a change of a known Node's NodeCapacity."""

    def handle_flags_change(self) -> None:
        """React to a change of the placement flags."""


class EventHandlers:
    """Applies changes of watched objects to the operator's state, before any controller sees them.

    `seen_s` returns the monotonic time at which a report was first seen. The default is now.
    """

    def __init__(self, state: State, seen_s: Callable[[StoredReport], float] | None = None) -> None:
        self._state = state
        self._seen_s = seen_s or (lambda _: state.now_s())
        self._subscribers: list[Subscriber] = []
        # The last rejected report of each node, with its NodeCapacity's UID. Watch events that repeat it are skipped.
        self._rejected: dict[str, tuple[str, StoredReport]] = {}
        # The UIDs of Pods whose Node was deleted. They say nothing about a new Node of the same name.
        self._stranded: set[str] = set()
        self._judges_health = False

    def connect(self) -> None:
        """Subscribe to the caches of watched objects. Call this before anything else subscribes to those caches."""
        stores = self._state.stores
        stores.nodes.subscribe(self.apply_node)
        stores.capacities.subscribe(lambda _, new: self.apply_capacity(new))
        stores.pods.subscribe(self.apply_pod)
        stores.pods.subscribe(self._state.unbound.apply_pod)
        stores.sandboxes.subscribe(self.apply_sandbox)
        stores.sandboxes.subscribe(self._state.warm.apply_sandbox)
        stores.pools.subscribe(self._state.warm.apply_pool)

    def subscribe(self, subscriber: Subscriber) -> None:
        """Notify a controller of future changes of nodes and flags."""
        self._subscribers.append(subscriber)

    def notify_flags_change(self) -> None:
        for subscriber in self._subscribers:
            subscriber.handle_flags_change()

    def review_health(self) -> None:
        """Notify the subscribers of the nodes whose health has changed. The leader calls this regularly.

        From the first call on, this process judges health itself. Until then it follows the NodeCapacities.
        """
        self._judges_health = True
        fleet = self._state.fleet
        for uid in fleet.starts.review(self._state.now_s()) & fleet.nodes.keys():
            for subscriber in self._subscribers:
                subscriber.handle_node_change(NodeChange(fleet.nodes[uid], is_new=False, readiness_changed=False))

    # --- Nodes and NodeCapacities ---

    def apply_node(self, old: NodeObject | None, new: NodeObject | None) -> None:
        fleet = self._state.fleet
        if new is None:
            if old is not None:
                self._strand_pods_on(old.metadata.name)
                fleet.forget_node(old.metadata.uid)
                self._rejected.pop(old.metadata.uid, None)
                for subscriber in self._subscribers:
                    subscriber.handle_node_deletion(old)
            return
        facts = node_facts(new)
        known = fleet.nodes.get(facts.uid)
        was_ready = known is not None and known.facts.ready
        has_changed = fleet.observe_node(facts)
        fleet.images.set_listed(facts.name, new.status.image_sizes, is_unpacked=new.status.lists_unpacked_sizes)
        if not has_changed:
            return
        if known is None:
            self.apply_capacity(self._state.stores.capacities.by_name("", facts.name))
        for subscriber in self._subscribers:
            subscriber.handle_node_change(NodeChange(fleet.nodes[facts.uid], known is None, was_ready != facts.ready))

    def apply_capacity(self, capacity: NodeCapacity | None) -> None:
        """Apply a NodeCapacity's settings and latest report to its node."""
        if capacity is None:
            return
        fleet = self._state.fleet
        node = fleet.by_name(capacity.name)
        if node is None or capacity.owner_node_uid != node.facts.uid:
            return
        spec = capacity.spec
        status = capacity.status
        settings = NodeSettings(spec.overcommit_percent, spec.max_sandboxes, spec.max_starting, spec.unschedulable)
        settings_changed = fleet.set_settings(node.facts.uid, settings)
        last = node.account.report
        if status.report is not None:
            self._process_report(capacity, status.report, node)
        if not self._judges_health:
            self._follow_health(node, None if status.view is None else status.view.failing_starts)
        has_new_report = node.account.report is not last
        view_is_due = status.view is None or (has_new_report and last is None)
        for subscriber in self._subscribers:
            subscriber.handle_capacity_change(CapacityChange(node, settings_changed, view_is_due, has_new_report))

    def _follow_health(self, node: FleetNode, failing: FailingStarts | None) -> None:
        starts = self._state.fleet.starts
        if failing is not None:
            starts.set_failing(node.health, failing.namespaces, failing.cause, self._state.now_s())
        elif node.health.is_failing:
            starts.set_healthy(node.health)

    def _strand_pods_on(self, node_name: str) -> None:
        for pod in self._state.stores.pods:
            if pod.bound and pod.node_name == node_name and pod.uid not in self._stranded:
                self._apply_images(pod, None)
                self._stranded.add(pod.uid)

    def _process_report(self, capacity: NodeCapacity, report: StoredReport, node: FleetNode) -> None:
        uid = node.facts.uid
        last = node.account.report
        is_applied = last is not None and (last.history, last.version) == (capacity.uid, report.version)
        if is_applied or self._rejected.get(uid) == (capacity.uid, report):
            return
        outcome = self._apply_report(capacity, report, node)
        self._state.metrics.reports.labels(outcome).inc()
        if outcome == "taken":
            self._rejected.pop(uid, None)
        else:
            self._rejected[uid] = capacity.uid, report

    def _apply_report(self, capacity: NodeCapacity, report: StoredReport, node: FleetNode) -> str:
        """Apply a node's report, and return the outcome label for `sandberth_reports_total`."""
        if report.node_uid != node.facts.uid:
            return "other-node"
        zombies = node.account.zombies
        try:
            taken = self._state.fleet.accept_report(report_of(capacity.uid, report), self._seen_s(report))
        except ValueError as error:
            LOG.warning("The report of NodeCapacity %s cannot be read: %s; keeping the last one", capacity.name, error)
            return "unreadable"
        if node.account.zombies > zombies:
            LOG.warning(
                "Node %s still runs %d sandboxes whose Pods are gone, as after a force-delete.",
                capacity.name,
                node.account.zombies,
            )
        return "taken" if taken else "outdated"

    # --- Pods and their Sandboxes ---

    def decode_pod(self, content: bytes) -> PodFacts:
        """Decode a Pod, ignoring an owner Sandbox in another namespace.

        The API server accepts any owner reference, and the garbage collector removes such a Pod only later.
        """
        pod = decode_pod(content)
        owner = None if pod.owner_uid is None else self._state.stores.sandboxes.get(pod.owner_uid)
        return pod if owner is None else _disown_if_in_other_namespace(pod, owner)

    def apply_sandbox(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        """Disown Pods that name a new Sandbox as owner from another namespace. Pods can be cached before it."""
        if old is not None or new is None:
            return
        pods = self._state.stores.pods
        for uid in tuple(self._state.pods_of.get(new.uid, ())):
            pod = pods.get(uid)
            if pod is not None and pod.namespace != new.namespace:
                pods.revise(_disown_if_in_other_namespace(pod, new))

    def apply_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        """Apply a Pod change to the ledger and to the indexes of Pods and images."""
        pod = new or old
        ledger = self._state.ledger
        if pod is None:
            return
        if lost_its_owner(old, pod):
            self._index(old, present=False)
            ledger.pod_ended(old.uid, old.attempt_id, old.node_name)
        elif old is not None and old.warm is not None and pod.warm is None and pod.node_name:
            # The warm Pod has left its pool, because a Sandbox claimed it or its owner reference was removed.
            ledger.pod_claimed(allocation_of(pod))
        self._index(pod, present=new is not None)
        if new is None or new.terminal:
            ledger.pod_ended(pod.uid, pod.attempt_id, pod.node_name)
        elif pod.node_name:
            ledger.pod_observed(allocation_of(pod, is_old=old is None and self._has_long_been_in_use(pod)))
        # This unbound Pod does not belong to a Sandbox and may have lost its `nominatedNodeName`, so release the
        # capacity that was counted for it on the nominated node.
        elif old is not None and old.owner_uid is None:
            ledger.pod_ended(old.uid, None, old.node_name)
        if pod.nominated_node or (old is not None and old.nominated_node):
            self._apply_nomination(old, new)
        self._apply_evidence(old, new, pod)
        ledger.pods_passed(self._state.stores.pods.resource_version)
        self._state.warm.apply_pod(old, new)

    def _has_long_been_in_use(self, pod: PodFacts) -> bool:
        since = moment(pod.started_at if pod.claimed is None else pod.claimed.at)
        if since is None:
            return False
        return self._state.wall_s() - since.timestamp() > YOUNG_SECONDS + DEFAULT_INTERVAL_SECONDS

    def _apply_nomination(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if (nomination := nomination_of(new)) is not None:
            self._state.ledger.pod_observed(nomination)
        elif (nomination := nomination_of(old)) is not None:
            self._state.ledger.pod_ended(nomination.pod_uid, None, nomination.node_name)

    def _apply_evidence(self, old: PodFacts | None, new: PodFacts | None, pod: PodFacts) -> None:
        """Record what a Pod shows about its node: which images it has, and whether it can start Pods."""
        node = self._state.fleet.by_name(pod.node_name)
        if old is None and node is not None and pod.node_uid not in {"", node.facts.uid}:
            self._stranded.add(pod.uid)
        if pod.uid in self._stranded:
            if new is None:
                self._stranded.remove(pod.uid)
            return
        self._apply_images(old, new)
        # Only a change counts, because the first list also shows what happened long ago. A Pod on the host's network
        # proves little, because it starts without the network plugin.
        if old is None or new is None or node is None or old.main_ran or new.deleting or not new.start_hash:
            return
        starts = self._state.fleet.starts
        start = start_of(new)
        # nodes/stuckpods.py counts missing addresses, and no node is to blame for its architecture.
        if new.start_failure and not (old.start_failure or new.lacks_network or NO_PLATFORM.search(new.start_failure)):
            now_s = self._state.now_s()
            starts.count_failure(node.health, start, new.start_failure, now_s, blames_node=new.lacks_disk)
        elif new.main_ran and not new.start_failure:
            starts.count_start(node.health, start, self._state.now_s())

    def _apply_images(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if old is not None and old.terminal:
            return  # `images.remove_pod` was already called when the Pod ended.
        images = self._state.fleet.images
        now_s = self._state.now_s()
        before = image_use_of(old)
        after = image_use_of(new)
        if before == after and not (new is not None and new.terminal):
            return  # Most changes of a Pod say nothing new about its images.
        if after is not None:
            images.add_pod(after)
        if before is not None:
            images.remove_pod(before, now_s)
        if after is not None and new is not None and new.terminal:
            images.remove_pod(after, now_s)

    def _index(self, pod: PodFacts, *, present: bool) -> None:
        owner = pod.owner_uid
        pods_of = self._state.pods_of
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
    """Return whether a Pod is no longer owned by its Sandbox (`kubectl delete --cascade=orphan`)."""
    return old is not None and old.owner_uid is not None and pod.owner_uid != old.owner_uid


def _disown_if_in_other_namespace(pod: PodFacts, owner: CachedSandbox) -> PodFacts:
    if owner.namespace == pod.namespace:
        return pod
    LOG.warning(
        "Pod %s/%s: metadata.ownerReferences names a Sandbox of another namespace, %s; the owner is ignored.",
        pod.namespace,
        pod.name,
        owner.namespace,
    )
    return pod.disowned()
