"""Deletes a warm Pod. If admission refuses that, the Pod gets a backoff of its own, so that it stops nothing else."""

import logging
from contextlib import suppress

from sandberth.control.cache.cluster import State
from sandberth.control.cache.warmpods import RefusedDelete
from sandberth.control.telemetry.events import InvolvedObject
from sandberth.control.telemetry.redaction import redact_error
from sandberth.core.errors import SandberthError
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.retries import pause_after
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


def is_retry_due(state: State, pod_uid: str) -> bool:
    refusal = state.warm.undeletable.get(pod_uid)
    return refusal is not None and state.now_s() >= refusal.retry_at_s


async def retry_delete(state: State, pod_uid: str) -> None:
    """Delete a Pod whose backoff has ended, or if it is still on offer, let it give way again."""
    warm = state.warm
    if not is_retry_due(state, pod_uid):
        return
    if pod_uid not in warm.discarded or warm.is_held(pod_uid):
        warm.forget_refusal(pod_uid)
        return
    with suppress(SandberthError):  # Its pool's next reconcile queues it again.
        await delete_warm_pod(state, warm.pods[pod_uid])


def _note_refusal(state: State, pod: PodFacts, error: ApiError) -> None:
    now_s = state.now_s()
    earlier = state.warm.undeletable.get(pod.uid)
    if earlier is not None:
        in_a_row = earlier.in_a_row + 1
    elif sibling := _refusal_of_discarded_sibling(state, pod):
        # Every delete may be refused, and one waiter would then preempt the whole pool in vain.
        state.warm.undo_preemption(pod.uid)
        in_a_row = sibling.in_a_row
    else:
        LOG.warning("Warm Pod %s/%s cannot be deleted: %s.", pod.namespace, pod.name, redact_error(error))
        in_a_row = 1
    retry_at_s = now_s + pause_after(error, in_a_row, state.rng)
    message = f"Pod {pod.name} cannot be deleted: {error.message}"
    state.warm.note_refusal(pod.uid, RefusedDelete(in_a_row, retry_at_s, message))
    if (warm := pod.warm) is not None:
        pool = InvolvedObject(names.API_VERSION, names.SANDBOXPOOL_KIND, pod.namespace, warm.pool_name, warm.pool_uid)
        state.events.record(state.metrics, now_s, pool, names.FAILED_DELETE, message)


def _refusal_of_discarded_sibling(state: State, pod: PodFacts) -> RefusedDelete | None:
    """Return the refusal of a Pod of the same pool that can be neither claimed nor deleted, if there is one."""
    warm = state.warm
    siblings = warm.by_pool.get(pod.controller_uid or "", ())
    return next((each for uid, each in warm.undeletable.items() if uid in siblings and uid in warm.discarded), None)
