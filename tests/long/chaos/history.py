"""Records the history of every Sandbox and its Pods, from watches that bypass the fault proxies.

This module does not use the operator's watch code, because the operator is checked against the recorded history.
"""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from contextlib import aclosing
from dataclasses import dataclass, field
from typing import Any

import msgspec

from sandberth.core.errors import SandberthError
from sandberth.kube.api.client import Client
from sandberth.kube.api.paths import pod_path, sandbox_path
from sandberth.kube.names import (
    ATTEMPT_LABEL,
    NODE_UID_ANNOTATION,
    POOL_LABEL,
    RESYNC_ANNOTATION,
    SANDBOX_KIND,
    WARM_LABEL,
)
from sandberth.kube.resources.poddecoding import convert_pod
from tests.support.occupancy import Occupancy

Object = Mapping[str, Any]
_TERMINAL = {"Succeeded", "Failed"}


@dataclass(slots=True)
class PodHistory:
    uid: str
    attempt: int
    node: str  # `node` is "" until the Pod is bound.
    node_uid: str
    began_at: float
    ended_at: float | None = None  # `ended_at` is when the Pod reached a terminal phase or was deleted.
    was_terminal: bool = False
    end_was_seen: bool = True  # `end_was_seen` is False if the Pod disappeared while the test's watch was interrupted.
    name: str = ""
    warm: bool = False
    needs_resync: bool = False

    @property
    def live(self) -> bool:
        return self.ended_at is None


@dataclass(slots=True)
class SandboxHistory:
    """The history of one Sandbox. Its Pods' events may arrive before its own first event or after its last."""

    uid: str
    name: str = ""
    began_at: float | None = None
    running_at: float | None = None
    gone_at: float | None = None
    phase: str = ""
    pods: dict[str, PodHistory] = field(default_factory=dict)
    timeline: list[tuple[float, str]] = field(default_factory=list)
    pod_name: str = ""
    # Maps an attempt number to the UID of the first warm Pod that the Sandbox took in that attempt. Each replacement of
    # a Sandbox's Pod is a new attempt.
    claims: dict[int, str] = field(default_factory=dict)

    @property
    def has_started(self) -> bool:
        """Whether the Sandbox has succeeded, or is Running and owns its Pod. A warm start shows Running earlier."""
        owns_it = any(pod.live and pod.name == self.pod_name and not pod.needs_resync for pod in self.pods.values())
        return self.phase == "Succeeded" or (self.phase == "Running" and owns_it)

    @property
    def lost_claims(self) -> int:
        """The number of placement attempts that tried to claim a warm Pod and did not get it."""
        return len(self.claims.keys() - {pod.attempt for pod in self.pods.values()})

    def note(self, text: str) -> None:
        if not self.timeline or self.timeline[-1][1] != text:
            self.timeline.append((time.monotonic(), text))

    def format_timeline(self, journal: Iterable[tuple[float, str]] = ()) -> str:
        """Return the timeline as text, merged with the injected faults, in seconds since its first entry."""
        start = self.timeline[0][0] if self.timeline else 0.0
        end = self.timeline[-1][0] if self.timeline else 0.0
        faults = [(moment, f"            {text}") for moment, text in journal if start <= moment <= end]
        lines = [f"  {moment - start:8.3f} s  {text}" for moment, text in sorted([*self.timeline, *faults])]
        return "\n".join([f"{self.name} ({self.uid})", *lines])


class History:
    """Watches the Sandboxes and Pods of one namespace, and records their changes.

    A restarted API server cannot resume old watches (410 Gone). Each such gap is counted and closed by a new list.
    """

    def __init__(self, client: Client, namespace: str, occupancy: Occupancy | None = None) -> None:
        self.sandboxes: dict[str, SandboxHistory] = {}
        # Maps the UID of each Sandbox that had two live Pods at once to an error message.
        self.doubled: dict[str, str] = {}
        # Maps a Sandbox's UID to an error message if another Sandbox or a pool reused its Pod.
        self.reused: dict[str, str] = {}
        self.gaps = 0
        self.occupancy = occupancy
        self.unbound: set[str] = set()  # The UIDs of the Pods that wait for a binding now.
        self.bindings: Counter[str] = Counter()  # Counts the Pods that were bound, by the kind of their owner.
        self.marked_after_binding: set[str] = set()  # The names of Pods that were unschedulable on a node.
        self._client = client
        self._namespace = namespace
        self._owners: dict[str, str] = {}  # Maps a Pod's UID to the UID of its Sandbox.
        self._listed = {SANDBOX_KIND: asyncio.Event(), "Pod": asyncio.Event()}
        # Maps the UID of each watched object to the newest resourceVersion that was processed.
        self._versions: dict[str, int] = defaultdict(int)

    def note(self, uid: str, text: str) -> None:
        """Add an entry to a Sandbox's timeline."""
        self._life(uid).note(text)

    async def run(self) -> None:
        """Watch Sandboxes and Pods until cancelled."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._follow(sandbox_path(self._namespace), SANDBOX_KIND, self._sandbox))
            group.create_task(self._follow(pod_path(self._namespace), "Pod", self._pod))

    async def begun(self) -> None:
        for event in self._listed.values():
            await event.wait()

    async def _follow(self, path: str, kind: str, take: Callable[[Object, bool], None]) -> None:
        position: str | None = None
        while True:
            try:
                if position is None:
                    listed = await self._client.get(path)
                    if kind == "Pod" and self.occupancy is not None:
                        self.occupancy.forget_pods()
                    for item in listed["items"]:
                        take(item, False)
                    self._close_gap(kind, {item["metadata"]["uid"] for item in listed["items"]})
                    position = listed["metadata"]["resourceVersion"]
                    self._listed[kind].set()
                query = {"resourceVersion": position, "allowWatchBookmarks": "true"}
                async with aclosing(self._client.watch_lines(path, query)) as lines:
                    async for line in lines:
                        event = msgspec.json.decode(line)
                        if event["type"] == "ERROR":
                            self.gaps += 1
                            position = None
                            break
                        position = event["object"]["metadata"]["resourceVersion"]
                        if event["type"] != "BOOKMARK":
                            take(event["object"], event["type"] == "DELETED")
            except SandberthError, msgspec.DecodeError:
                # The API server may be restarting, so wait and resume the watch from the same resourceVersion.
                await asyncio.sleep(0.3)

    def _close_gap(self, kind: str, present: set[str]) -> None:
        now = time.monotonic()
        if kind == "Pod":
            self.unbound &= present
        for life in self.sandboxes.values():
            if kind == SANDBOX_KIND:
                if life.gone_at is None and life.began_at is not None and life.uid not in present:
                    life.gone_at = now
                    life.note("Sandbox gone, unseen")
                continue
            for pod in life.pods.values():
                if pod.live and pod.uid not in present:
                    pod.ended_at = now
                    pod.end_was_seen = False
                    life.note(f"Pod {pod.uid[:8]} (attempt {pod.attempt}, {pod.node}): gone, unseen")

    def _sandbox(self, body: Object, gone: bool) -> None:
        metadata = body["metadata"]
        status = body.get("status") or {}
        if self._is_old(metadata):
            return
        life = self._life(metadata["uid"])
        life.name = metadata["name"]
        now = time.monotonic()
        if life.began_at is None:
            life.began_at = now
            life.note("Sandbox created")
        life.phase = status.get("phase", "")
        life.pod_name = status.get("podName", "")
        placement = status.get("placement") or {}
        if "podUID" in placement:
            life.claims.setdefault(placement["attempt"], placement["podUID"])
        if life.phase == "Running" and life.running_at is None:
            life.running_at = now
        if gone:
            life.gone_at = now
            life.note("Sandbox gone")
            return
        placed: Object = next((c for c in status.get("conditions", ()) if c["type"] == "Placed"), {})
        attempt = placement.get("attempt")
        text = f"status {life.phase or 'empty'}, {placed.get('reason', '-')}, attempt {attempt}"
        life.note(f"{text}, on {status.get('nodeName', '-')}, Pod {life.pod_name or '-'}")

    def _pod(self, body: Object, gone: bool) -> None:
        metadata = body["metadata"]
        status = body.get("status") or {}
        self._follow_binding(body, gone)
        if self._is_old(metadata):
            return
        owners = [o["uid"] for o in metadata.get("ownerReferences", ()) if o["kind"] == SANDBOX_KIND]
        owner = owners[0] if owners else self._owners.get(metadata["uid"])
        if owner is None:
            return
        labels = metadata.get("labels") or {}
        former = self._owners.get(metadata["uid"], owner)
        if others := set(owners) - {former}:
            self.reused[former] = f"Pod {metadata['name']} also went to Sandbox {min(others)}"
        elif WARM_LABEL in labels:
            self.reused[former] = f"Pod {metadata['name']} is offered by its pool after the claim"
        self._owners[metadata["uid"]] = owner
        life = self._life(owner)
        life.name = life.name or metadata["name"]
        number = labels.get(ATTEMPT_LABEL, "").rpartition(".")[2]
        pod = life.pods.get(metadata["uid"])
        if pod is None:
            pod = PodHistory(metadata["uid"], int(number or 0), "", "", time.monotonic())
            pod.name = metadata["name"]
            pod.warm = POOL_LABEL in labels
            life.pods[pod.uid] = pod
        pod.node = body["spec"].get("nodeName", "")
        pod.node_uid = (metadata.get("annotations") or {}).get(NODE_UID_ANNOTATION, "")
        pod.needs_resync = RESYNC_ANNOTATION in (metadata.get("annotations") or {})
        phase = status.get("phase", "")
        if (gone or phase in _TERMINAL) and pod.ended_at is None:
            pod.ended_at = time.monotonic()
            pod.was_terminal = phase in _TERMINAL
        state = "gone" if gone else phase + (", deleting" if "deletionTimestamp" in metadata else "")
        life.note(f"Pod {pod.name} {pod.uid[:8]} (attempt {pod.attempt}, {pod.node}): {state}")
        live = [each for each in life.pods.values() if each.live]
        if len(live) > 1:
            self.doubled[owner] = " and ".join(f"Pod {each.uid} (attempt {each.attempt}, {each.node})" for each in live)

    def _follow_binding(self, body: Object, gone: bool) -> None:
        pod = convert_pod(body)
        if self.occupancy is not None:
            self.occupancy.observe(pod, gone=gone)
        if pod.bound and pod.uid in self.unbound:
            self.bindings[body["metadata"]["ownerReferences"][0]["kind"]] += 1
        if pod.bound or gone:
            self.unbound.discard(pod.uid)
        else:
            self.unbound.add(pod.uid)
        conditions = (body.get("status") or {}).get("conditions") or ()
        if pod.bound and any((each["type"], each["status"]) == ("PodScheduled", "False") for each in conditions):
            self.marked_after_binding.add(pod.name)

    def _is_old(self, metadata: Object) -> bool:
        uid = metadata["uid"]
        version = int(metadata["resourceVersion"])
        if version <= self._versions[uid]:
            return True
        self._versions[uid] = version
        return False

    def _life(self, uid: str) -> SandboxHistory:
        return self.sandboxes.setdefault(uid, SandboxHistory(uid))
