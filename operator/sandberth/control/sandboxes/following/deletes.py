"""Deletes Pods: by UID, once each, and never based on a stale cache."""

from dataclasses import dataclass

from sandberth.control.cache.cluster import State
from sandberth.control.sandboxes.reconcile.notes import NotesBySandbox, SandboxNotes
from sandberth.control.sandboxes.reconcile.reads import Reader
from sandberth.control.sandboxes.reconcile.result import DONE, REQUEUE, Result
from sandberth.control.sandboxes.reconcile.work import Work
from sandberth.control.sandboxes.status.events import reference_to
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.resources.pods import PodFacts

_RECHECK_SECONDS = 10.0  # In case the watch event for a changed Pod is late.


@dataclass(frozen=True, slots=True)
class Remover:
    """Deletes the Pods of Sandboxes. Capacity is freed when a Pod is gone, not at the delete's response."""

    _state: State
    _notes: NotesBySandbox
    _reader: Reader

    async def remove(self, work: Work, pod: PodFacts, *, only_if_unchanged: bool = False) -> Result:
        """Delete the Pod of a Sandbox, unless the Sandbox has changed since it was seen."""
        if pod.deleting or work.notes.deleted_pod_uid == pod.uid:
            return DONE
        if not await self._reader.confirm_current(work):
            return REQUEUE
        if only_if_unchanged:
            return await self._delete_as_seen(work.uid, pod)
        await self._delete(pod)
        self._note_deleted(work.notes, pod)
        return DONE

    async def remove_unstarted(self, work: Work, pod: PodFacts) -> Result:
        """Delete a Pod that its node could not start, unless it has changed since.

        A node that cannot set up a Pod often cannot tear it down either, and the next Pod needs the name. So the object
        is removed at once if the Events show, seconds after the delete, that the node still has not set it up.
        """
        if not pod.deleting:
            return await self.remove(work, pod, only_if_unchanged=True)
        node = self._state.fleet.by_name(pod.node_name)
        is_node_ready = node is not None and node.facts.ready
        has_failed_setup = pod.lacks_network and bool(pod.start_failure)
        # A node that is not ready may have started the Pod without reporting it.
        if has_failed_setup and is_node_ready:
            await self._delete(pod, pod.resource_version, at_once=True)
        return DONE

    async def remove_left_behind(self, uid: str, pod: PodFacts) -> Result:
        """Delete the Pod of a deleted Sandbox, unless it was orphaned (`--cascade=orphan`) since it was seen."""
        if pod.deleting or self._notes.ensure(uid).deleted_pod_uid == pod.uid:
            return DONE
        return await self._delete_as_seen(uid, pod)

    async def _delete_as_seen(self, uid: str, pod: PodFacts) -> Result:
        """Delete this version of a Pod. If it has changed, the watch event requeues the Sandbox.

        In a mass delete about half of the Pods have changed, because the garbage collector deletes them too.
        """
        if not await self._delete(pod, pod.resource_version):
            return Result(_RECHECK_SECONDS)
        self._note_deleted(self._notes.ensure(uid), pod)
        return DONE

    async def _delete(self, pod: PodFacts, resource_version: int | None = None, *, at_once: bool = False) -> bool:
        try:
            return await self._state.api.delete_pod(pod.namespace, pod.name, pod.uid, resource_version, at_once=at_once)
        except ApiError as error:
            if error.is_definite_refusal or error.webhook_failed:
                self._warn_of_refusal(pod, error)
            raise

    def _warn_of_refusal(self, pod: PodFacts, error: ApiError) -> None:
        state = self._state
        seen = state.stores.sandboxes.get(pod.owner_uid or "")
        about = InvolvedObject("v1", "Pod", pod.namespace, pod.name, pod.uid) if seen is None else reference_to(seen)
        message = f"Pod {pod.name} cannot be deleted: {error.message}"
        state.events.record(state.metrics, state.now_s(), about, names.FAILED_DELETE, message)

    def _note_deleted(self, notes: SandboxNotes, pod: PodFacts) -> None:
        notes.deleted_pod_uid = pod.uid
        if pod.attempt_id is not None:
            self._state.ledger.delete_answered(pod.attempt_id)
