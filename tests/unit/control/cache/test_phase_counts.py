"""Tests the counts of waiting and suspended Sandboxes."""

from unittest import mock

from sandberth.control.cache import phases
from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.control.cache.phases import PhaseCounts


def a_pending_sandbox(name, reason, message="", namespace="team"):
    placed = {"type": "Placed", "status": "False", "reason": reason, "message": message}
    metadata = {"uid": name, "name": name, "namespace": namespace, "resourceVersion": "1"}
    return cached_sandbox({"metadata": metadata, "spec": {}, "status": {"phase": "Pending", "conditions": [placed]}})


def a_refused_sandbox(name, webhook, namespace="team"):
    return a_pending_sandbox(name, "RefusedByPolicy", f'admission webhook "{webhook}" denied the request', namespace)


def test_new_leader_reads_many_messages_in_batches_and_guesses_no_cause_meanwhile():
    counts = PhaseCounts(lambda: 0.0)
    for number in range(700):
        counts.apply(None, a_refused_sandbox(f"box-{number}", "images" if number < 600 else "labels"))
    counts.apply(None, a_refused_sandbox("lone", "volumes", namespace="other"))

    with mock.patch.object(phases, "quote_of", wraps=phases.quote_of) as quote_of:
        read, unread, lone = counts.waiting_by_cause(lambda uid: uid)
    later = counts.waiting_by_cause(lambda uid: uid)

    assert quote_of.call_count == 501
    assert read.sandboxes == 500
    assert unread.describe() == (
        "200 Sandboxes wait in namespace team (RefusedByPolicy); the operator is still reading the details"
    )
    assert '"volumes"' in lone.describe()
    assert [(group.sandboxes, group.quote.name) for group in later] == [(600, "box-0"), (100, "box-600"), (1, "lone")]


def test_suspended_sandboxes_are_counted_until_they_are_resumed_or_deleted():
    counts = PhaseCounts(lambda: 0.0)
    resumed, deleted, kept = (a_pending_sandbox(name, "Suspended") for name in ("resumed", "deleted", "kept"))
    for sandbox in (resumed, deleted, kept):
        counts.apply(None, sandbox)
    assert counts.suspended == 3

    counts.apply(resumed, a_pending_sandbox("resumed", "NoEligibleNode"))
    counts.apply(deleted, None)
    counts.apply(kept, kept)

    assert counts.suspended == 1
    assert [group.sandboxes for group in counts.waiting()] == [1]
