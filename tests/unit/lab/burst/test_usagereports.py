from unittest.mock import ANY, Mock

import pytest
from msgspec.structs import replace

from sandberth.core.resources import ZERO, Resources
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.lab.burst.usagereports import UsageReporter, split_into_waves
from sandberth.reporter.snapshot import report_body, take_snapshot


def a_pod(phase, **requests):
    metadata = {"name": "pod", "namespace": "team", "uid": "pod", "resourceVersion": "1"}
    spec = {"nodeName": "node-0", "containers": [{"name": "main", "resources": {"requests": requests}}]}
    return convert_pod({"metadata": metadata, "spec": spec, "status": {"phase": phase}})


def test_report_adds_every_running_pod_to_the_background_and_otherwise_equals_the_real_reporters():
    sandbox = replace(a_pod("Running", cpu="250m"), attempt_id="new", nominal=Resources(1000, 2**30))
    plain = replace(a_pod("Running", cpu="1"), uid="plain", has_custom_scheduler=True)
    pods = [sandbox, plain, a_pod("Running"), a_pod("Pending"), a_pod("Succeeded", cpu="1")]
    capacity = {
        "metadata": {"name": "node-0", "ownerReferences": [{"uid": "node"}]},
        "status": {"report": {"epoch": 2, "sequence": 7, "sandboxCpu": {"old": 100}}},
    }
    reporter = UsageReporter(Mock(), {"node-0": 5000})

    with reporter.timer_paused(), reporter.running(lambda _pod: 100):
        report = reporter.next_report(capacity, pods)

    real = report_body(take_snapshot(pods), "node", ZERO, Resources(5300, 0), interval_seconds=20)
    samples = {"sandboxCpu": {"old": None, "new": 100}, "podCpu": {"plain": 100}}
    assert report == real | {"epoch": 2, "sequence": 8, "reportedAt": ANY} | samples


@pytest.mark.parametrize(("items", "waves"), [("", []), ("ab", ["a", "b"]), ("abcdefg", ["ab", "cd", "efg"])])
def test_waves_hold_every_item_in_order_and_none_is_empty(items, waves):
    assert split_into_waves(items, 3) == waves
