"""Decides which nodes a Sandbox avoids after its Pods failed there, and for how long. This module does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from random import Random

from sandberth.core.nodes.constraints import ARCHITECTURE_LABEL
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.retries import pause_seconds
from sandberth.kube.resources.sandbox import SandboxSpec

_MAX_EXCLUSION_SECONDS = 300.0
# The first exclusion after a kubelet's rejection lasts this long if the node is unchanged.
_FIRST_EXPIRY_SECONDS = 15.0
_FAILED_START_EXCLUSION_SECONDS = 60.0
_MAX_FAILED_START_EXCLUSION_SECONDS = 1800.0
_NODES_BEFORE_BACKOFF = 10
_MAX_MOVES_FOR_VOLUME = 5  # Enough to get out of a zone that lacks disks.


@dataclass(slots=True)
class _Exclusion:
    """Keeps a Sandbox off a node until the node has changed and `until_s` has passed, or else until `expires_s`."""

    until_s: float
    expires_s: float = inf
    # The value of the node's change counter (`Node.changes`) when the Sandbox began to avoid the node, or None until
    # `refresh` sets it.
    changes: int | None = None
    # If the node is excluded because kube-scheduler could not bind the Sandbox's Pod to it, this is the hash of the
    # Sandbox's spec at that time. The exclusion ends as soon as the spec changes.
    fingerprint: int | None = None

    @property
    def is_for_failed_binding(self) -> bool:
        return self.fingerprint is not None

    def is_over(self, now_s: float, changes: int, fingerprint: int) -> bool:
        has_spec_changed = self.fingerprint is not None and self.fingerprint != fingerprint
        if has_spec_changed or now_s >= self.expires_s:
            return True
        return now_s >= self.until_s and changes != self.changes

    def next_end_s(self, now_s: float) -> float:
        return self.until_s if now_s < self.until_s else self.expires_s


@dataclass(slots=True)
class ExcludedNodes:
    """Tracks the nodes whose kubelet did not run a Sandbox's Pod, or to which kube-scheduler could not bind it.

    The latter are "unbindable", and are tried in rounds. Each stays excluded until no other node is left. That ends the
    round, and after a pause the next one may use them all again.

    This is kept only in memory, so a new leader counts the failed starts from the beginning.
    """

    last_message: str = ""
    failed_starts: int = 0  # Counts the Pods that failed before they ran, although their node had room.
    failed_nodes: tuple[str, ...] = ()  # The UIDs of the nodes that tried to start a Pod, and could not.
    repeated_failures: int = 0  # How many of the failed starts were on a node that had failed before.
    retry_unbindable_at_s: float = 0.0  # When the next round begins, if no further node is left for this one.
    rounds: int = 0  # How often kube-scheduler has refused all nodes with room.
    _by_uid: dict[str, _Exclusion] = field(default_factory=dict)
    _counted_pod: str | None = None  # The UID of the last Pod counted, which several reconciles may see.
    _kubelet_rejections: int = 0
    _failed_bindings: int = 0
    _pods_without_volume: frozenset[str] = frozenset()  # By UID.
    _has_lacked_address: bool = False
    _first_failed_s: float = 0.0  # It has a meaning only after a failed start.
    _repeated_for_seconds: float = 0.0  # From then until the last repeated failure.
    # The architectures that the Sandbox's image lacks, each with the fingerprint of the spec that named the image.
    _missing_architectures: tuple[tuple[str, int], ...] = ()

    @property
    def has_unbindable(self) -> bool:
        """Whether a node is excluded because kube-scheduler could not bind the Pod to it."""
        return any(each.is_for_failed_binding for each in self._by_uid.values())

    @property
    def may_move_for_volume(self) -> bool:
        """Whether another node may get the volume. Once all or many have failed, the cause probably lies elsewhere."""
        return self.rounds == 0 and self._failed_bindings < _MAX_MOVES_FOR_VOLUME

    def used_tries(self, start_deadline_seconds: float) -> int:
        """Return how many failed starts count. Repeats on a node are free, unless they outlast the deadline."""
        if self._repeated_for_seconds > start_deadline_seconds:
            return self.failed_starts
        return self.failed_starts - self.repeated_failures

    def count_rejection(self, pod_uid: str, node: Node | None, now_s: float, rng: Random, *, uses_a_try: bool) -> None:
        """Exclude the node that did not run a Pod. Each Pod counts once."""
        if self._counted_pod == pod_uid:
            return
        self._counted_pod = pod_uid
        if uses_a_try:
            self._count_try(node, now_s)
        if node is None:
            return
        self._kubelet_rejections += 1
        count = self._kubelet_rejections
        pause = pause_seconds(count, rng, max_seconds=_MAX_EXCLUSION_SECONDS)
        # Let the Sandbox retry this node eventually even if the Node object never changes, because a kubelet that
        # rejected a Pod can recover without such a change.
        expiry = pause_seconds(count, rng, first_seconds=_FIRST_EXPIRY_SECONDS, max_seconds=_MAX_EXCLUSION_SECONDS)
        self._by_uid[node.facts.uid] = _Exclusion(until_s=now_s + pause, expires_s=now_s + expiry, changes=node.changes)

    def count_failed_start(self, pod_uid: str, node: Node | None, now_s: float, *, lacks_address: bool) -> None:
        """Exclude the node that could not start a Pod, and renew the exclusion of the earlier ones."""
        if self._counted_pod == pod_uid:
            return
        self._counted_pod = pod_uid
        if lacks_address and not self._has_lacked_address:
            self._has_lacked_address = True  # That is common on new nodes, so the first time is free.
            self._remember_failed(node)
        else:
            self._count_try(node, now_s)
        seconds = _FAILED_START_EXCLUSION_SECONDS * (1 + self.repeated_failures) ** 2
        until_s = now_s + min(seconds, _MAX_FAILED_START_EXCLUSION_SECONDS)
        for uid in self.failed_nodes:
            self._by_uid[uid] = _Exclusion(until_s=until_s, expires_s=until_s)

    def _count_try(self, node: Node | None, now_s: float) -> None:
        if not self.failed_starts:
            self._first_failed_s = now_s
        self.failed_starts += 1
        if node is not None and node.facts.uid in self.failed_nodes:
            self.repeated_failures += 1
            self._repeated_for_seconds = now_s - self._first_failed_s
        self._remember_failed(node)

    def _remember_failed(self, node: Node | None) -> None:
        if node is not None and node.facts.uid not in self.failed_nodes:
            self.failed_nodes += (node.facts.uid,)

    def avoid_architecture_of(self, node: Node, spec: SandboxSpec) -> None:
        if architecture := node.facts.labels.get(ARCHITECTURE_LABEL):
            missing = (architecture, spec.fingerprint)
            if missing not in self._missing_architectures:
                self._missing_architectures += (missing,)

    def nodes_with_wrong_architecture(self, nodes: Mapping[str, Node], spec: SandboxSpec) -> list[str]:
        """Return the UIDs of the nodes whose architecture the Sandbox's image is known to lack."""
        missing = {name for name, fingerprint in self._missing_architectures if fingerprint == spec.fingerprint}
        if not missing:
            return []
        return [uid for uid, node in nodes.items() if node.facts.labels.get(ARCHITECTURE_LABEL) in missing]

    def count_failed_binding(
        self, pod_uid: str, node: Node | None, now_s: float, rng: Random, *, fingerprint: int, first_pause: float
    ) -> float:
        """Exclude a node until all others have been tried. Return for how many seconds to pause before the next."""
        if self._counted_pod == pod_uid:
            return 0.0
        self._counted_pod = pod_uid
        self._failed_bindings += 1

        # This node may turn out to be the last of its round.
        round_pause = pause_seconds(self.rounds + 1, rng, first_seconds=first_pause, max_seconds=_MAX_EXCLUSION_SECONDS)
        self.retry_unbindable_at_s = now_s + round_pause

        # The exclusions of the nodes that failed earlier may have got an expiry, which is taken away again.
        unbindable = [uid for uid, exclusion in self._by_uid.items() if exclusion.fingerprint == fingerprint]
        if node is not None:
            unbindable.append(node.facts.uid)
        for uid in unbindable:
            self._by_uid[uid] = _Exclusion(until_s=inf, fingerprint=fingerprint)

        # Regardless of rounds, nodes are tried in batches, with a pause only after the last node of each.
        if self._failed_bindings % _NODES_BEFORE_BACKOFF != 0:
            return 0.0
        batches = self._failed_bindings // _NODES_BEFORE_BACKOFF
        return pause_seconds(batches, rng, max_seconds=_MAX_EXCLUSION_SECONDS)

    def count_missed_volume(self, pod_uid: str) -> int:
        """Note that a Pod has got no volume by its start deadline. Return how many have not."""
        self._pods_without_volume |= {pod_uid}
        return len(self._pods_without_volume)

    def forget_counts(self) -> None:
        """Reset the failure counts, because the Sandbox's Pod is running or it was suspended."""
        self.failed_nodes = ()
        self._missing_architectures = ()
        self._has_lacked_address = False
        self.failed_starts = 0
        self.repeated_failures = 0
        self._repeated_for_seconds = 0.0
        self._kubelet_rejections = 0
        self._failed_bindings = 0
        self._pods_without_volume = frozenset()
        self.rounds = 0

    def refresh(self, nodes: Mapping[str, Node], now_s: float, spec: SandboxSpec) -> frozenset[str]:
        """Stop avoiding the nodes whose exclusion has ended, and return the UIDs of those the Sandbox still avoids."""
        for uid, exclusion in list(self._by_uid.items()):
            node = nodes.get(uid)
            if node is None:
                del self._by_uid[uid]
                continue
            if exclusion.changes is None:
                exclusion.changes = node.changes
            if exclusion.is_over(now_s, node.changes, spec.fingerprint):
                del self._by_uid[uid]
        return frozenset(self._by_uid).union(self.nodes_with_wrong_architecture(nodes, spec))

    def next_end_s(self, now_s: float) -> float:
        """Return the next time at which the Sandbox may be allowed on an excluded node again, or infinity."""
        return min((exclusion.next_end_s(now_s) for exclusion in self._by_uid.values()), default=inf)

    def schedule_unbindable_retry(self) -> bool:
        """End the round, so that the unbindable nodes are allowed again at `retry_unbindable_at_s`.

        Return False if there is no round to end.
        """
        unlimited = [exclusion for exclusion in self._by_uid.values() if exclusion.expires_s == inf]
        if not unlimited:
            return False
        for exclusion in unlimited:
            exclusion.until_s = self.retry_unbindable_at_s
            exclusion.expires_s = self.retry_unbindable_at_s
        self.rounds += 1
        return True
