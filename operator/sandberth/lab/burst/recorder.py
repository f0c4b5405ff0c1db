"""Derives when each object reached each stage from API responses and watch events, which may arrive in any order."""

from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from sandberth.lab.burst.milestones import Milestones
from sandberth.lab.burst.readiness import Readiness


@dataclass(frozen=True, slots=True)
class SeenPod:
    """The fields of a Pod that the benchmark needs, from one watch event."""

    uid: str
    namespace: str
    name: str
    resource_version: int
    owners: tuple[str, ...] = ()  # The UIDs in the Pod's ownerReferences.
    node: str = ""
    running: bool = False
    ready: bool = False
    millicores: int = 0


@dataclass(frozen=True, slots=True)
class SeenObject:
    """The identity and status of a benchmarked object, such as a Sandbox, from one watch event."""

    uid: str
    namespace: str
    name: str
    resource_version: int
    status: Any = None


class Recorder:
    """Records when each object of a benchmark run is created, placed, running, ready and deleted.

    A Pod belongs to the object that its ownerReferences name. A Pod with an indirect owner, such as a Deployment, is
    matched by name: Pod NAME or NAME-SUFFIX belongs to object NAME. With `named_in_status`, a Pod also belongs to the
    object whose status contains the Pod's name, which is how other sandbox controllers hand out warm Pods.

    An object has run once its Pod is Running and its own status meets the `readiness` rule, if there is one.
    `is_pod` means that the benchmarked objects are themselves Pods.
    """

    def __init__(
        self,
        clock: Callable[[], float],
        readiness: Readiness | None,
        *,
        is_pod: bool = False,
        named_in_status: bool = False,
    ) -> None:
        self.records: dict[str, Milestones] = {}
        self.counts: Counter[str] = Counter()
        self.ran = 0
        self.failed = 0
        self.listeners: list[Callable[[Milestones], None]] = []
        self._clock = clock
        self._readiness = readiness
        self._is_pod = is_pod
        self._by_uid: dict[str, Milestones] = {}
        self._object_gone: set[str] = set()
        self._unclaimed: dict[str, tuple[SeenPod, float]] = {}
        self._named_in_status = named_in_status
        self._by_status_text: dict[str, Milestones] = {}
        # The last seen state, by name, of each Pod not yet matched to a benchmarked object, such as a warm Pod.
        self._spare: dict[str, SeenPod] = {}
        # When each Pod was first seen running, by UID, for Pods not yet matched to a benchmarked object.
        self._running_since: dict[str, float] = {}

    @property
    def settled(self) -> int:
        """The number of objects that have started, plus those whose creation failed."""
        return self.ran + self.failed

    def expect(self, name: str, due: float) -> Milestones:
        record = self.records[name] = Milestones(name, due)
        return record

    def submitted(self, record: Milestones) -> None:
        """Record that a create request is being sent. Retries keep the time of the first request."""
        record.tries += 1
        self._reach(record, "submitted", self._clock())

    def created(self, record: Milestones, uid: str, resource_version: int = 0) -> None:
        record.uid = uid
        record.created_version = resource_version
        self._reach(record, "created", self._clock())
        self._learn(record, uid)

    def refused(self, record: Milestones, error: str) -> None:
        """Record that creating the object failed and will not be retried."""
        record.error = error
        self.failed += 1
        self._notify(record)

    def deleted(self, record: Milestones) -> None:
        self._reach(record, "deleted", self._clock())

    def has_run(self, record: Milestones) -> bool:
        """Return whether the object's Pod has run and, if there is a readiness rule, the object has met it."""
        return record.running is not None and (record.ready is not None or self._readiness is None)

    def object_seen(self, seen: SeenObject) -> None:
        record = self.records.get(seen.name)
        if record is None:
            return
        self._learn(record, seen.uid)
        if self._named_in_status:
            for text in _texts(seen.status):
                self._by_status_text[text] = record
                if text in self._spare:
                    self._take(record, self._spare[text], self._clock())
        if record.ready is None and self._readiness is not None and self._readiness.holds(seen.status):
            self._reach(record, "ready", self._clock())

    def object_gone(self, seen: SeenObject) -> None:
        record = self.records.get(seen.name)
        if record is not None:
            self._object_gone.add(record.name)
            self._check_gone(record)

    def pod_seen(self, pod: SeenPod) -> None:
        now = self._clock()
        record = self._owner(pod)
        if record is not None:
            self._take(record, pod, now)
            return
        if pod.uid not in self._unclaimed or self._unclaimed[pod.uid][0].owners != pod.owners:
            self._unclaimed[pod.uid] = pod, now
        self._spare[pod.name] = pod
        if pod.running:
            self._running_since.setdefault(pod.uid, now)

    def pod_gone(self, pod: SeenPod) -> None:
        self._unclaimed.pop(pod.uid, None)
        self._spare.pop(pod.name, None)
        record = self._owner(pod)
        if record is not None:
            record.live_pods.discard(pod.uid)
            if self._is_pod:
                self._object_gone.add(record.name)
            self._check_gone(record)

    def _take(self, record: Milestones, pod: SeenPod, now: float) -> None:
        if pod.uid not in record.live_pods:
            record.live_pods.add(pod.uid)
            self._unclaimed.pop(pod.uid, None)
            self._spare.pop(pod.name, None)
            since = self._running_since.pop(pod.uid, None)
            record.warm = since is not None and record.submitted is not None and since <= record.submitted
            record.pods += 1
            record.doubled |= len(record.live_pods) > 1
        record.millicores = pod.millicores or record.millicores
        self._reach(record, "pod_created", now)
        if pod.node:
            record.node = pod.node
            self._reach(record, "placed", now)
        if pod.running:
            self._reach(record, "running", now)
        if self._is_pod and pod.ready:
            self._reach(record, "ready", now)

    def _learn(self, record: Milestones, uid: str) -> None:
        """Record a benchmarked object's UID, and link to the object any of its Pods that were seen earlier."""
        if not uid or uid in self._by_uid:
            return
        self._by_uid[uid] = record
        for pod, seen_at in [each for each in self._unclaimed.values() if uid in each[0].owners]:
            self._take(record, pod, seen_at)

    def _owner(self, pod: SeenPod) -> Milestones | None:
        for uid in pod.owners:
            if uid in self._by_uid:
                return self._by_uid[uid]
        name = pod.name
        while name and name not in self.records:
            name = name.rpartition("-")[0]
        return self.records.get(name) or self._by_status_text.get(pod.name)

    def _check_gone(self, record: Milestones) -> None:
        if record.name in self._object_gone and not record.live_pods:
            self._reach(record, "gone", self._clock())

    def _reach(self, record: Milestones, stage: str, now: float) -> None:
        if getattr(record, stage) is not None:
            return
        had_run = self.has_run(record)
        setattr(record, stage, now)
        self.counts[stage] += 1
        self.ran += self.has_run(record) and not had_run
        self._notify(record)

    def _notify(self, record: Milestones) -> None:
        for listener in self.listeners:
            listener(record)


def _texts(status: Any) -> Iterator[str]:
    if isinstance(status, str):
        yield status
    elif isinstance(status, dict):
        for value in status.values():
            yield from _texts(value)
