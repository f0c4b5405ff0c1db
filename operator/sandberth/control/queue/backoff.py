"""Decides how long a Sandbox waits before its next attempt, and which nodes it avoids. This module does no I/O.

A fingerprint identifies a spec without its lifetime. So a corrected spec ends a wait, but a new lifetime does not.
Computing a fingerprint serializes the spec, so it is done only for a Sandbox that has been rejected.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from math import inf
from random import Random

from sandberth.core.nodes.constraints import ARCHITECTURE_LABEL
from sandberth.core.placement.fleet import Node
from sandberth.kube.api.retries import Failure, pause_of, pause_seconds
from sandberth.kube.names import PlacedReason
from sandberth.kube.resources.sandbox import SandboxSpec

_MAX_EXCLUSION_SECONDS = 300.0
_FIRST_BLIND_RETRY_SECONDS = 15.0
_FAILED_START_SECONDS = 60.0
_LOSSES_FORGOTTEN_SECONDS = 600.0
_NODES_BEFORE_BACKOFF = 10


@dataclass(slots=True)
class Backoff:
    """Delays the next attempt of a Sandbox whose creates were rejected, or whose Pods were lost."""

    rejections: int = 0
    reason: str = ""
    _fingerprint: int = 0
    _retry_at_s: float = 0.0
    _losses: int = 0
    _lost_attempt: int = 0
    _lost_at_s: float = 0.0
    _replace_at_s: float = 0.0

    def is_rejected(self, now_s: float, spec: SandboxSpec) -> bool:
        """Return whether the Sandbox is still in backoff after a rejected Pod, and its spec is unchanged since."""
        return self._retry_at_s > now_s and self._fingerprint == spec.fingerprint

    def seconds_left(self, now_s: float, spec: SandboxSpec) -> float:
        """Return the time until the next attempt may start. It is not positive if that is now."""
        return max(self._retry_at_s if self.is_rejected(now_s, spec) else 0.0, self._replace_at_s) - now_s

    def pause_until(self, retry_at_s: float, reason: PlacedReason, fingerprint: int) -> None:
        """Allow no attempt before `retry_at_s`, unless the Sandbox's spec changes."""
        self._retry_at_s = retry_at_s
        self.reason = reason
        self._fingerprint = fingerprint

    def count_rejection(self, reason: PlacedReason, fingerprint: int, now_s: float, rng: Random) -> float:
        """Count a Pod rejection that is not specific to a node, and return the delay before the next attempt."""
        self.rejections += 1
        pause = pause_of(Failure.REJECTED, self.rejections, rng)
        self.pause_until(now_s + pause, reason, fingerprint)
        return pause

    def forget_rejections(self) -> None:
        """Reset the backoff for rejected Pods to its shortest delay."""
        self.rejections = 0

    def count_loss(self, attempt: int, now_s: float, rng: Random) -> None:
        """Count a lost Pod once. The first is replaced at once, and further ones after growing pauses."""
        if attempt <= self._lost_attempt:
            return
        self._losses = self._losses + 1 if now_s - self._lost_at_s < _LOSSES_FORGOTTEN_SECONDS else 1
        self._lost_attempt = attempt
        self._lost_at_s = now_s
        if self._losses > 1:
            self._replace_at_s = now_s + pause_seconds(self._losses - 1, rng)

    def shorten(self, reason: PlacedReason, retry_at_s: float) -> bool:
        """If the backoff has this reason, make it end at `retry_at_s` at the latest and return True."""
        if self.reason != reason or not self._retry_at_s:
            return False
        self._retry_at_s = min(self._retry_at_s, retry_at_s)
        return True

    def end(self) -> None:
        """Allow the next attempt at once."""
        self._retry_at_s = self._replace_at_s = 0.0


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

    def is_over(self, now_s: float, changes: int, fingerprint: int) -> bool:
        if self.fingerprint not in {None, fingerprint} or now_s >= self.expires_s:
            return True
        return now_s >= self.until_s and changes != self.changes


@dataclass(slots=True)
class ExcludedNodes:
    """Tracks the nodes whose kubelet did not run a Sandbox's Pod, or to which kube-scheduler could not bind it."""

    last_message: str = ""
    failed_starts: int = 0  # Counts the Pods that failed before they ran, although their node had room.
    failed_nodes: tuple[str, ...] = ()  # The UIDs of the nodes that tried to start a Pod, and could not.
    retry_unbindable_at_s: float = 0.0
    rounds: int = 0  # How often kube-scheduler has refused all nodes with room.
    _by_uid: dict[str, _Exclusion] = field(default_factory=dict)
    _counted_pod: str | None = None
    _kubelet_rejections: int = 0
    _failed_bindings: int = 0
    _has_lacked_address: bool = False
    _architectures: tuple[tuple[str, int], ...] = ()  # Those that its image lacks, each with the spec's fingerprint.

    @property
    def has_unbindable(self) -> bool:
        """Whether a node is excluded because kube-scheduler could not bind the Pod to it."""
        return any(each.fingerprint is not None for each in self._by_uid.values())

    def count_rejection(self, pod_uid: str, node: Node | None, now_s: float, rng: Random, *, pod_failed: bool) -> None:
        """Exclude the node that did not run a Pod. Each Pod counts once."""
        if self._counted_pod == pod_uid:
            return
        self._counted_pod = pod_uid
        self.failed_starts += pod_failed
        if node is not None:
            self._kubelet_rejections += 1
            count = self._kubelet_rejections
            longest = _MAX_EXCLUSION_SECONDS
            pause = pause_seconds(count, rng, longest=longest)
            # Let the Sandbox retry this node eventually even if the Node object never changes, because a kubelet that
            # rejected a Pod can recover without such a change.
            blind_pause = pause_seconds(count, rng, first=_FIRST_BLIND_RETRY_SECONDS, longest=longest)
            self._by_uid[node.facts.uid] = _Exclusion(now_s + pause, now_s + blind_pause, node.changes)

    def count_failed_start(self, pod_uid: str, node: Node | None, now_s: float, *, lacks_address: bool) -> None:
        """Exclude the node that could not start a Pod, and renew the exclusion of the earlier ones."""
        if self._counted_pod == pod_uid:
            return
        self._counted_pod = pod_uid
        if lacks_address and not self._has_lacked_address:
            self._has_lacked_address = True  # That is common on new nodes, so the first time is free.
        else:
            self.failed_starts += 1
        if node is not None:
            self.failed_nodes += (node.facts.uid,)
        until_s = now_s + _FAILED_START_SECONDS
        self._by_uid |= {uid: _Exclusion(until_s, until_s) for uid in self.failed_nodes}

    def avoid_architecture_of(self, node: Node, spec: SandboxSpec) -> None:
        if architecture := node.facts.labels.get(ARCHITECTURE_LABEL):
            self._architectures = tuple({*self._architectures, (architecture, spec.fingerprint)})

    def of_wrong_architecture(self, nodes: Mapping[str, Node], spec: SandboxSpec) -> list[str]:
        wrong = {name for name, fingerprint in self._architectures if fingerprint == spec.fingerprint}
        return (
            [uid for uid, node in nodes.items() if node.facts.labels.get(ARCHITECTURE_LABEL) in wrong] if wrong else []
        )

    def count_failed_binding(
        self, pod_uid: str, node: Node | None, now_s: float, rng: Random, *, fingerprint: int, first_pause: float
    ) -> float:
        """Exclude a node until all others have been tried. Return for how many seconds to pause before the next."""
        if self._counted_pod == pod_uid:
            return 0.0
        self._counted_pod = pod_uid
        self._failed_bindings += 1
        batches, tries_since = divmod(self._failed_bindings, _NODES_BEFORE_BACKOFF)
        longest = _MAX_EXCLUSION_SECONDS
        self.retry_unbindable_at_s = now_s + pause_seconds(self.rounds + 1, rng, first=first_pause, longest=longest)
        refused = [uid for uid, each in self._by_uid.items() if each.fingerprint == fingerprint]
        if node is not None:
            refused.append(node.facts.uid)
        self._by_uid |= {uid: _Exclusion(inf, fingerprint=fingerprint) for uid in refused}
        return 0.0 if tries_since else pause_seconds(batches, rng, longest=longest)

    def forget_counts(self) -> None:
        """Reset the failure counts, because the Sandbox's Pod is running or it was suspended."""
        self.failed_nodes = ()
        self._architectures = ()
        self._has_lacked_address = False
        self.failed_starts = self._kubelet_rejections = self._failed_bindings = self.rounds = 0

    def refresh(self, nodes: Mapping[str, Node], now_s: float, spec: SandboxSpec) -> frozenset[str]:
        """Stop avoiding the nodes whose exclusion has ended, and return the UIDs of those the Sandbox still avoids."""
        for uid, each in list(self._by_uid.items()):
            node = nodes.get(uid)
            if node is not None and each.changes is None:
                each.changes = node.changes
            if node is None or each.is_over(now_s, node.changes, spec.fingerprint):
                del self._by_uid[uid]
        return frozenset(self._by_uid).union(self.of_wrong_architecture(nodes, spec))

    def next_end_s(self, now_s: float) -> float:
        """Return the next time at which the Sandbox may be allowed on an excluded node again, or infinity."""
        ends = (each.until_s if now_s < each.until_s else each.expires_s for each in self._by_uid.values())
        return min(ends, default=inf)

    def limit_unbindable(self) -> bool:
        """Set `retry_unbindable_at_s` as the expiry of node exclusions that have none. Return whether any changed."""
        unlimited = [each for each in self._by_uid.values() if each.expires_s == inf]
        for each in unlimited:
            each.until_s = each.expires_s = self.retry_unbindable_at_s
        if unlimited:
            self.rounds += 1
        return bool(unlimited)
