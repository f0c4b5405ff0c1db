"""Passes the memory samples of a node's report on to its Sandboxes. `core/usage/held.py` says what counts."""

from collections.abc import Container

from sandberth.control.sandboxes.reconcile.notes import NotesBySandbox
from sandberth.core.placement.fleet import Node
from sandberth.core.usage.profiles import MEMORY


def take_samples(node: Node, notes_by_sandbox: NotesBySandbox) -> list[str]:
    """Take the samples of a new report, and return the UIDs of the Sandboxes that have held more than before."""
    report = node.account.report
    if report is None or report.used is None or report.sandbox_memory is None:
        sampled: Container[str] = ()
    else:
        sampled = report.sandbox_memory
    # These are scaled to the node's total. But they also hold guesses, such as shares of a total without samples.
    samples = node.usage.breakdown(MEMORY).samples
    grown = []
    for attempt_id, pod in node.usage.pods.items():
        uid = pod.allocation.sandbox_uid
        notes = notes_by_sandbox.get(uid)
        if notes is None:
            continue
        used_bytes = samples.get(attempt_id, 0) if attempt_id in sampled else 0
        bytes_before = notes.held.highest_bytes
        notes.held.add_sample(attempt_id, used_bytes, reserved_bytes=pod.profile.memory_bytes)
        if notes.held.highest_bytes > bytes_before:
            grown.append(uid)
    return grown
