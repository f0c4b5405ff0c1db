"""Models what an operator can know at any moment, in plain dictionaries and without any of the ledger's code.

A Pod counts from the first response, event or list that shows it, until one shows its end. The model also keeps each
node's last complete report, and how often reports have listed or omitted each attempt since its Pod ended.
"""

from collections.abc import Mapping

from sandberth.core.nodes.report import Report
from sandberth.core.resources import Resources
from sandberth.kube.resources.pods import PodFacts

# A sandbox counts as a zombie once this many node reports have listed it after its Pod ended.
ZOMBIE_AT = 3
FORGOTTEN_AT = 2  # The capacity ledger may forget an ended Pod once this many consecutive node reports have omitted it.


class Knowledge:
    """Models what one operator process has learnt since it started."""

    def __init__(self) -> None:
        self.nodes: dict[str, str] = {}
        # `pods` holds, by UID, the Pods that exist as far as the operator knows, including finished ones.
        self.pods: dict[str, PodFacts] = {}
        self.names: dict[str, str] = {}
        self.gone: set[str] = set()
        self.passed = 0  # `passed` is the latest resourceVersion that the Pod watch has reached.
        # For each ended Pod, `ends[node UID][placement attempt ID]` holds two counts of later node reports: those that
        # still listed the Pod, and the consecutive ones that omitted it.
        self.ends: dict[str, dict[str, list[int]]] = {}
        # `ended_attempts` holds (placement attempt ID, node name) for each Pod that the operator knows to have ended.
        self.ended_attempts: set[tuple[str, str]] = set()
        # `lists` maps each Node UID to the sandboxes in the node's last complete report.
        self.lists: dict[str, dict[str, Resources]] = {}
        # A node's report may still list a sandbox whose Pod or reservation is now on another node. Such an entry adds
        # no load to the reporting node. `overruled` holds these entries as (that Node's UID, placement attempt ID).
        self.overruled: set[tuple[str, str]] = set()
        # `newest` maps each Node UID to the sort key and the content of the node's newest accepted report.
        self.newest: dict[str, tuple[tuple[int, int, int], Report]] = {}
        # `histories` holds the UIDs of the NodeCapacity objects from which the operator has accepted a node report.
        # Each such object has its own series of reports.
        self.histories: set[str] = set()
        # `to_subtract` maps each Node UID to the live attempts that its newest report counts, and that the operator has
        # not deleted since.
        self.to_subtract: dict[str, set[str]] = {}

    # --- Node events ---

    def node_is(self, name: str, uid: str | None) -> None:
        """Record that a Node exists with this UID, or that it was deleted if `uid` is None."""
        old = self.nodes.get(name)
        if old == uid:
            return
        if old is not None:
            for of_node in (self.ends, self.lists, self.newest, self.to_subtract):
                of_node.pop(old, None)
        if uid is None:
            self.nodes.pop(name, None)
        else:
            self.nodes[name] = uid
            self.ends[uid] = {}

    # --- Pod events ---

    def alive(self, uid: str) -> PodFacts | None:
        """Return the Pod if, as far as the operator knows, it holds capacity."""
        pod = self.pods.get(uid)
        return None if pod is None or pod.terminal else pod

    def shown(self, pod: PodFacts) -> None:
        """Record a version of a Pod that arrived in an event, a list or a response."""
        if pod.uid in self.gone:
            return
        old = self.pods.get(pod.uid)
        if old is not None and old.resource_version >= pod.resource_version:
            return
        holder = self.names.get(pod.name)
        if holder is not None and holder != pod.uid:
            if self.pods[holder].resource_version > pod.resource_version:
                # Pod names are unique and a newer Pod has the same name, so the older Pod must have been deleted.
                self.gone.add(pod.uid)
                return
            self.ended(holder)
        self.names[pod.name] = pod.uid
        self.pods[pod.uid] = pod
        has_changed_hands = old is not None and old.attempt_id != pod.attempt_id
        if has_changed_hands and not old.terminal:
            self._add_tombstone(old)
        if pod.terminal:
            if old is None or not old.terminal:
                self._add_tombstone(pod)
        elif pod.attempt_id is not None and (old is None or has_changed_hands or old.node_name != pod.node_name):
            self.placed_on(pod.attempt_id, pod.node_name)

    def answered_with(self, pod: PodFacts) -> None:
        """Record a Pod that a create or get returned. It exists unless the watch has already passed its version."""
        if pod.uid not in self.pods and pod.resource_version <= self.passed:
            self.gone.add(pod.uid)
            self._add_tombstone(pod)
            return
        self.shown(pod)
        newest = self.pods.get(pod.uid)
        if newest is not None and newest.attempt_id != pod.attempt_id:
            self._add_tombstone(pod)  # A list may have shown it only in other hands.

    def ended(self, uid: str) -> None:
        pod = self.pods.pop(uid, None)
        self.gone.add(uid)
        if pod is None:
            return
        if self.names.get(pod.name) == uid:
            del self.names[pod.name]
        self._add_tombstone(pod)

    def deleted(self, attempt_id: str) -> None:
        """Record the response to a delete."""
        for attempt_ids in self.to_subtract.values():
            attempt_ids.discard(attempt_id)

    def reserved(self, attempt_id: str, node_name: str) -> None:
        """Record that a create was sent and has no response yet."""
        if attempt_id not in self.ends[self.nodes[node_name]]:
            self.ended_attempts.discard((attempt_id, node_name))
        self.placed_on(attempt_id, node_name)

    def placed_on(self, attempt_id: str, node_name: str) -> None:
        """Record that the attempt now has a reservation or a Pod on this node."""
        uid = self.nodes.get(node_name)
        if uid is not None:
            self.ends[uid].pop(attempt_id, None)
        self.overruled.update((other, attempt_id) for other in self.lists if other != uid)

    def settled(self, attempt_id: str, node_name: str) -> None:
        """Record that a create was answered. If its Pod has already ended, start counting reports that list it."""
        uid = self.nodes.get(node_name)
        if uid is None or (attempt_id, node_name) not in self.ended_attempts:
            return
        if not any(pod.attempt_id == attempt_id and not pod.terminal for pod in self.pods.values()):
            self.ends[uid][attempt_id] = [0, 0]

    def _add_tombstone(self, pod: PodFacts) -> None:
        if pod.attempt_id is None:
            return
        self.ended_attempts.add((pod.attempt_id, pod.node_name))
        if any(self.alive(uid) for uid in self._others(pod)):
            return
        uid = self.nodes.get(pod.node_name)
        if uid is not None:
            self.ends[uid].setdefault(pod.attempt_id, [0, 0])

    def _others(self, pod: PodFacts) -> list[str]:
        return [uid for uid, other in self.pods.items() if other.attempt_id == pod.attempt_id and uid != pod.uid]

    # --- Node reports ---

    def is_newer(self, order: tuple[int, int, int], report: Report) -> bool:
        """Return whether a report belongs to a known Node and is newer than every accepted report of that Node."""
        if self.nodes.get(report.node_uid.rpartition(".")[0]) != report.node_uid:
            return False
        newest = self.newest.get(report.node_uid)
        return newest is None or order > newest[0]

    def reported(self, order: tuple[int, int, int], report: Report, held: Mapping[str, str]) -> None:
        """Record an accepted report. `held` gives the node on which each attempt holds capacity now."""
        self.newest[report.node_uid] = (order, report)
        self.histories.add(report.history)
        name = report.node_uid.rpartition(".")[0]
        self.to_subtract[report.node_uid] = {each for each in report.sandboxes if held.get(each) == name}
        if not report.complete:
            return
        self.lists[report.node_uid] = dict(report.sandboxes)
        for attempt_id in report.sandboxes:
            self.overruled.discard((report.node_uid, attempt_id))
            if held.get(attempt_id, name) != name:
                self.overruled.add((report.node_uid, attempt_id))
        ends = self.ends[report.node_uid]
        for attempt_id, counts in list(ends.items()):
            if attempt_id in report.sandboxes:
                counts[0] += 1
                counts[1] = 0
            else:
                counts[1] += 1
                if counts[1] >= FORGOTTEN_AT:
                    del ends[attempt_id]

    def counts_by_report(self, node_uid: str, attempt_id: str) -> bool:
        """Return whether an attempt counts only because the node's last complete report lists it."""
        if attempt_id not in self.lists.get(node_uid, ()):
            return False
        end = self.ends[node_uid].get(attempt_id)
        return end is None or end[0] >= ZOMBIE_AT
