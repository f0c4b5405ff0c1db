"""Deletes a warm Pod. If admission refuses that, the Pod gets a backoff of its own, so that it stops nothing else."""

import logging

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import RefusedDelete
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.control.telemetry.redaction import redact_error
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import Failure, pause_of
from sandberth.kube.resources.pods import PodFacts

LOG = logging.getLogger(__name__)


async def delete_warm_pod(state: State, pod: PodFacts, *, at_once: bool = False) -> bool:
    """Return False if the Pod has changed, or the delete is refused. Other failures raise ApiError or Unreachable."""
    try:
        is_deleted = await state.api.delete_warm_pod(pod, at_once=at_once)
    except ApiError as error:
        if error.is_transient and not error.webhook_failed:
            raise
        _note_refusal(state, pod, error)
        return False
    if is_deleted:
        state.warm.forget_refusal(pod.uid)
    return is_deleted


def _note_refusal(state: State, pod: PodFacts, error: ApiError) -> None:
    now_s = state.now_s()
    earlier = state.warm.undeletable.get(pod.uid)
    if earlier is None:
        LOG.warning("Warm Pod %s/%s cannot be deleted: %s.", pod.namespace, pod.name, redact_error(error))
    in_a_row = 1 if earlier is None else earlier.in_a_row + 1
    retry_at_s = now_s + pause_of(Failure.REJECTED, in_a_row, state.rng)
    message = f"Pod {pod.name} cannot be deleted: {error.message}"
    state.warm.note_refusal(pod.uid, RefusedDelete(in_a_row, retry_at_s, message))
    if (warm := pod.warm) is not None:
        pool = InvolvedObject(names.API_VERSION, names.SANDBOXPOOL_KIND, pod.namespace, warm.pool_name, warm.pool_uid)
        state.events.record(state.metrics, now_s, pool, names.FAILED_DELETE, message)
