"""Remembers how a Sandbox's program has ended until its status says so, because the Pod may be deleted before that.

The Pod may also outlive the program, if admission has added a container that never ends. Every replica keeps these
results, so they survive a change of leader.
"""

from msgspec.structs import replace
from pydantic import ValidationError

from sandberth.control.cache.cluster import State
from sandberth.control.cache.stores import CachedSandbox
from sandberth.control.sandboxes import transitions
from sandberth.control.sandboxes.transitions import Ending
from sandberth.control.sandboxes.work import Work
from sandberth.kube.names import Phase, PlacedReason
from sandberth.kube.podbuilding.building import CONTAINER
from sandberth.kube.resources.pods import PodFacts
from sandberth.kube.resources.sandbox import SandboxSpec

_FINAL_PHASES = (Phase.SUCCEEDED, Phase.FAILED)


class EndedPods:
    """Holds the Pod of each unfinished Sandbox as it was when its program ended."""

    def __init__(self, state: State) -> None:
        self._state = state
        self._by_sandbox: dict[str, PodFacts] = {}
        state.stores.pods.subscribe(lambda _, new: self._observe(new))
        state.stores.sandboxes.subscribe(self._handle_sandbox)

    def recall(self, work: Work, pod: PodFacts | None) -> PodFacts | None:
        """Return the Pod with the result that the status still lacks, if there is one. `pod` is the cached Pod."""
        self._observe(pod)
        ended = self._by_sandbox.get(work.uid)
        if ended is None or (
            (pod is None or pod.uid == ended.uid)
            and (not work.has_stored_end_of(ended) or transitions.has_run_after_all(work, ended))
            and work.number_of(ended) >= work.stored_attempt
            and not transitions.is_outdated(work, ended)
        ):
            return ended
        del self._by_sandbox[work.uid]
        return None

    def _observe(self, pod: PodFacts | None) -> None:
        if pod is None or pod.owner_uid is None or not (pod.terminal or pod.exits):
            return
        seen, known = self._state.stores.sandboxes.get(pod.owner_uid), self._by_sandbox.get(pod.owner_uid)
        if seen is None or seen.phase in _FINAL_PHASES or (known is not None and known.uid == pod.uid):
            return
        try:
            ended = pod if pod.terminal else without_sidecars(seen.parse().spec, pod)
        except ValidationError:
            return
        if ended.terminal and (
            transitions.ending_of(ended) in {Ending.COMPLETED, Ending.FAILED}
            or (ended.surely_ran and seen.waits_for == PlacedReason.NODES_REFUSED)
        ):
            self._by_sandbox[seen.uid] = ended

    def _handle_sandbox(self, old: CachedSandbox | None, new: CachedSandbox | None) -> None:
        if old is not None and (new is None or new.phase in _FINAL_PHASES):
            self._by_sandbox.pop(old.uid, None)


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
