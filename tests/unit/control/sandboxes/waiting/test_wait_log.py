import asyncio
import logging

import pytest

from sandberth.control.cache.cachedsandbox import cached_sandbox
from sandberth.control.cache.phases import WaitingGroup, quote_of
from sandberth.control.dashboard.problems import further_waits, waiting_problems
from sandberth.control.sandboxes.waiting.waitlog import WaitLog
from tests.support.virtualcluster import a_spec, now_s, virtual_cluster
from tests.support.virtualtime import in_virtual_time


def a_group(reason, message="why", namespace="team", seconds=5.0):
    placed = {"type": "Placed", "status": "False", "reason": reason, "message": message}
    status = {"phase": "Pending", "conditions": [placed | {"lastTransitionTime": "2030-01-01T00:00:00Z"}]}
    metadata = {"name": "box", "namespace": namespace, "uid": "uid", "resourceVersion": "1"}
    sandbox = cached_sandbox({"metadata": metadata, "spec": a_spec(), "status": status})
    return WaitingGroup(reason, namespace, 1, seconds, quote_of(sandbox))


@pytest.mark.parametrize("count", [3, pytest.param(1000, marks=pytest.mark.slow)])
@in_virtual_time
async def test_sandboxes_that_wait_for_one_quota_get_one_line_in_five_minutes_and_are_no_placements(caplog, count):
    caplog.set_level(logging.INFO)
    async with virtual_cluster() as cluster:
        state = cluster.leader.state
        cluster.add_node("a", cpu="1000", memory="1000Gi")
        cluster.api.quotas["team"] = 2
        await asyncio.sleep(1)
        for number in range(2 + count):
            cluster.submit("team", f"box-{number}", a_spec())

        log = WaitLog()
        for _ in range(32):
            await asyncio.sleep(10)
            log.update(cluster.leader.waiting(), now_s())

    assert [record.levelname for record in caplog.records] == ["INFO", "INFO", "WARNING", "WARNING"]
    assert f"{count} Sandboxes wait in namespace team (QuotaExceeded)" in caplog.messages[-1]
    assert "exceeded quota: pods" in caplog.messages[-1]
    assert len(state.decisions.newest_first()) == 2


def test_end_of_a_wait_is_logged_only_if_its_beginning_was(caplog):
    caplog.set_level(logging.INFO)
    log = WaitLog()

    log.update([a_group("PodLost", seconds=0.1), a_group("PodNameTaken", "two\nlines")], 0)
    log.update([], 1)

    assert caplog.messages == [
        "Not placed: 1 Sandbox waits in namespace team (PodNameTaken); box: two lines",
        "No Sandbox in namespace team waits with the reason PodNameTaken any more.",
    ]


def test_message_that_quotes_the_spec_is_not_shown():
    assert "hunter2" not in a_group("InvalidPod", 'Invalid value: "hunter2"').describe()


def test_dashboard_shows_a_rare_reason_beside_a_common_one():
    full = [a_group("NoEligibleNode", namespace=f"team-{number}") for number in range(50)]

    shown = waiting_problems([*full, a_group("RefusedByPolicy")])

    assert shown[3:] == [
        "NoEligibleNode also applies to 47 more Sandboxes in 47 namespaces",
        a_group("RefusedByPolicy").describe(),
    ]


def test_dashboard_shows_a_rare_cause_beside_a_common_one_of_the_same_reason():
    full = [a_group("NoEligibleNode", "3 InsufficientCPU", namespace=f"team-{number}") for number in range(50)]
    typo = a_group("NoEligibleNode", "3 NodeSelector")

    assert typo.describe() in waiting_problems([*full, typo])


def test_dashboard_bounds_the_further_waits_and_lists_new_causes_first():
    full = [a_group("NoEligibleNode", "3 InsufficientCPU", namespace=f"team-{number}") for number in range(60)]
    rare = [a_group("NoEligibleNode", f"3 {cause}") for cause in ("Cordoned", "Tainted", "NodeSelector")]

    shown = further_waits([*full, *rare])

    assert shown[0] == rare[2].describe()
    assert shown[50:] == ["NoEligibleNode also applies to 10 more Sandboxes in 10 namespaces"]


def test_log_names_a_bounded_number_of_causes_for_one_namespace_and_reason(caplog):
    groups = [a_group("PodNameTaken", f"cause-{number}") for number in range(50)]

    WaitLog().update(groups, 0)

    assert len(caplog.messages) == 10
