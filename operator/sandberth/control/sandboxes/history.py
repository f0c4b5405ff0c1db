"""Remembers what was seen of each Sandbox's last Pod, until the status records the end of its attempt.

The Pod alone is a poor witness. It may be deleted before the status is written, a restarted kubelet forgets that it
ran, and an injected sidecar keeps it alive after the program's end. Every replica keeps this history, so it survives
a change of leader.
"""

from contextlib import suppress

from msgspec.structs import replace
from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.cache.stores import CachedSandbox
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import Phase, PlacedReason
from sandberth.kube.podbuilding.building import CONTAINER
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import SandboxSpec

_FINAL_PHASES = (Phase.SUCCEEDED, Phase.FAILED)
_GIVEN_UP_UNSTARTED = (PlacedReason.NODES_REFUSED, PlacedReason.UNSCHEDULABLE)


class History:
    def __init__(self, state: State) -> None:
        self._state = state
        self._by_sandbox: dict[str, PodFacts] = {}
        state.stores.pods.subscribe(self._handle_pod)
        state.stores.sandboxes.subscribe(self._handle_sandbox)

    def recall(self, work: Work, pod: PodFacts | None) -> PodFacts | None:
        """Return the Pod of the current attempt, even if it is gone. `pod` is the cached one.

        It shows any run that was seen or that the status records, and the first end that was seen.
        """
        if pod is not None:
            self._observe(pod)
        last = self._by_sandbox.get(work.uid)
        if last is None or not _is_current(work, last):
            if pod is None:
                self._by_sandbox.pop(work.uid, None)
            return None
        status, placement = work.status, work.status.placement
        if status.node_name is None or placement is None or placement.attempt != work.number_of(last):
            return last
        return _with_runs(last, ran=bool(placement.ran), main_ran=status.started_at is not None)

    def _observe(self, pod: PodFacts) -> None:
        if pod.owner_uid is None:
            return
        seen, known = self._state.stores.sandboxes.get(pod.owner_uid), self._by_sandbox.get(pod.owner_uid)
        if seen is not None and seen.phase in _FINAL_PHASES:
            return
        if seen is not None and pod.exits:
            with suppress(ValidationError):
                pod = without_sidecars(seen.parse().spec, pod)
        if known is not None and known.uid == pod.uid:
            kept, other = (known, pod) if known.terminal else (pod, known)
            pod = _with_runs(kept, ran=other.ran, main_ran=other.main_ran)
        self._by_sandbox[pod.owner_uid or ""] = pod

    def _handle_pod(self, old: PodFacts | None, new: PodFacts | None) -> None:
        if new is not None and new.owner_uid is not None:
            self._observe(new)
        elif old is not None and old.owner_uid not in self._state.stores.sandboxes:
            self._by_sandbox.pop(old.owner_uid or "", None)

    def _handle_sandbox(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        if (seen := new or old) is not None and (new is None or new.phase in _FINAL_PHASES):
            self._by_sandbox.pop(seen.uid, None)


def _is_current(work: Work, pod: PodFacts) -> bool:
    ahead = work.number_of(pod) - work.stored_attempt
    if ahead < 0 or pod.namespace != work.sandbox.namespace:
        return False
    if work.has_stored_end_of(pod):
        # A kubelet can start a Pod just as it is given up, and its attempt then goes on.
        return pod.ran and work.seen.waits_for in _GIVEN_UP_UNSTARTED
    return ahead > 0 or work.seen.claimed_pod in {"", pod.uid}


def _with_runs(pod: PodFacts, *, ran: bool, main_ran: bool) -> PodFacts:
    if (ran and not pod.ran) or (main_ran and not pod.main_ran):
        return replace(pod, ran=True, main_ran=main_ran or pod.main_ran)
    return pod


def without_sidecars(spec: SandboxSpec, pod: PodFacts) -> PodFacts:
    """Return a Pod as terminal if only containers that the Sandbox did not ask for are left, and else unchanged."""
    if not pod.exits:
        return pod
    template = spec.pod_template.spec if spec.pod_template else {"containers": [{"name": CONTAINER}]}
    names, policy = [each.get("name") for each in template["containers"]], template.get("restartPolicy") or "Never"
    exits = [(name, how) for name, how in pod.exits if name in names]
    name, failed = next(((name, how) for name, how in exits if how.exit_code), ("", None))
    if len(exits) < len(names) or policy == "Always" or (failed is not None and policy != "Never"):
        return pod
    return replace(
        pod,
        phase="Succeeded" if failed is None else "Failed",
        finished_at=max(how.finished_at or "" for _, how in exits) or None,
        exit_container=name,
        exit_code=None if failed is None else failed.exit_code,
        exit_reason="" if failed is None else failed.reason,
        exit_message="" if failed is None else failed.message,
    )
