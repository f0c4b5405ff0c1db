"""Tests `sandberth explain pod/NAME` for each scheduling outcome, and for each cause of a missing decision."""

from typing import Any

import pytest

from sandberth.cli.inspection.analysis.podexplanation import PodExplanation, explain_pod
from sandberth.kube import names
from sandberth.kube.api.client import Client
from tests.support.scripted_server import scripted_server, status

Response = tuple[int, Any]

BEFORE, BOUND, AFTER = (f"2030-01-01T{hour}:00:00Z" for hour in (11, 12, 13))
NO_RECORD = (404, b"not found\n")


def a_pod(owner: str = "", reason: str = "", **spec: Any) -> dict[str, Any]:
    owners = [{"apiVersion": names.API_VERSION, "kind": owner, "name": "box"}] if owner else []
    scheduled = {"type": "PodScheduled", "lastTransitionTime": BOUND, "reason": reason, "message": "0/3 nodes"}
    return {
        "metadata": {"name": "job", "namespace": "team", "uid": "u1", "ownerReferences": owners},
        "spec": {"schedulerName": "sandberth", "nodeName": "a", **spec},
        "status": {"conditions": [scheduled]},
    }


def a_record(node: str, at: str = BOUND) -> Response:
    return 200, {"decision": {"node": node, "decidedAt": at}, "message": "lowest load"}


async def explained(pod: dict[str, Any], responses: list[Response], started: str = BEFORE) -> PodExplanation:
    replica = {
        "metadata": {"name": "replica"},
        "spec": {"containers": [{"args": ["scores"]}]},
        "status": {"containerStatuses": [{"name": "scores", "state": {"running": {"startedAt": started}}}]},
    }
    async with scripted_server() as server, Client(server.access) as client:
        server.answer(pod).answer({"metadata": {"resourceVersion": "1"}, "items": [replica] * len(responses)})
        for code, body in responses:
            server.answer(body, status=code)
        answer = await explain_pod(client, "team", "job", "system")
    path = "/api/v1/namespaces/system/pods/replica:8080/proxy/decisions/u1"
    assert [request.path for request in server.seen[2:]] == [path] * len(responses)
    return answer


@pytest.mark.parametrize(
    ("pod", "responses", "reason", "words"),
    [
        (a_pod(), [NO_RECORD, (503, b"refused"), a_record("a")], "Followed", "lowest load"),
        (a_pod(), [a_record("b", BEFORE), a_record("a"), a_record("c", BEFORE)], "Followed", "lowest load"),
        (a_pod("Sandbox"), [a_record("a")], "Followed", "lowest load"),
        (a_pod(), [a_record("b")], "Overruled", "chose a, not the recommended b"),
        (a_pod(), [NO_RECORD], "NotScored", "only one node fitted"),
        (a_pod(), [NO_RECORD, (503, b"refused")], "Unreachable", "port 8080"),
        (a_pod(), [(200, b"<html>")], "Unreachable", "not a decision"),
        (a_pod(), [(403, status(403, "Forbidden"))], "Forbidden", "sandberth-scheduler-inspector in system"),
        (a_pod(), [], "NoScheduler", "--operator-namespace"),
        (a_pod(schedulerName="other"), [], "OtherScheduler", "is other"),
        (a_pod("Sandbox", schedulerName="other"), [], "Sandbox", "explain sandbox/box -n team"),
        (a_pod("SandboxPool", schedulerName="other"), [], "WarmPod", "pool box"),
        (a_pod(nodeName=""), [NO_RECORD], "Pending", "doctor"),
        (a_pod(nodeName="", reason="Unschedulable"), [NO_RECORD], "Unschedulable", "0/3 nodes"),
        (a_pod(nodeName="", schedulingGates=[{"name": "quota"}]), [NO_RECORD], "SchedulingGated", "quota"),
    ],
)
async def test_explain_command_says_whether_a_pod_went_to_the_node_that_the_extender_recommended(
    pod: dict[str, Any], responses: list[Response], reason: str, words: str
) -> None:
    answer = await explained(pod, responses)

    assert answer.reason == reason
    assert words in answer.message


async def test_explain_command_says_so_if_the_scheduler_extender_restarted_after_the_pod_was_scheduled() -> None:
    assert (await explained(a_pod(), [NO_RECORD], started=AFTER)).reason == "Restarted"


FIGURES = {"MemoryCeiling": {"nodes": ["a"], "lacking": "it is expected to use about 4Gi", "percent": 100}}
WAIT_RECORD = (200, {"decision": {"decidedAt": BOUND}, "message": "", "ceilings": FIGURES})
OF_A_STANDBY = (200, {"decision": {}, "message": "", "ceilings": {"MemoryCeiling": {"lacking": "a guess"}}})


@pytest.mark.parametrize(
    ("responses", "lacking", "remedy"),
    [
        ([OF_A_STANDBY, WAIT_RECORD], "it is expected to use about 4Gi", "turn off the flag best-of-k-memory-ceiling"),
        ([(403, status(403, "Forbidden"))], "", "raise the flag best-of-k-memory-ceiling"),
    ],
)
async def test_explain_command_says_what_would_help_a_pod_at_a_ceiling(responses, lacking, remedy):
    pod = a_pod(nodeName="", reason="Unschedulable")
    pod["status"]["conditions"][0]["message"] += " are available: 3 node(s) were at Sandberth's memory ceiling."

    (obstacle,) = (await explained(pod, responses)).obstacles

    assert (obstacle.reason, obstacle.count, obstacle.lacking) == ("MemoryCeiling", 3, lacking)
    assert obstacle.remedy.endswith(remedy)
