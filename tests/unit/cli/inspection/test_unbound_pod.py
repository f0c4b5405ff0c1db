"""Tests what `sandberth explain` says about a Pod without a node, for each answer of an autoscaler."""

import pytest

from sandberth.cli.inspection.analysis.unboundpod import explain_unbound
from sandberth.kube.api.client import Client
from tests.support.scripted_server import scripted_server, status

MARKED = [{"type": "PodScheduled", "status": "False", "reason": "Unschedulable"}]


def a_pod(conditions=MARKED, **spec):
    return {
        "metadata": {"name": "box", "namespace": "team", "uid": "u1"},
        "spec": {"schedulerName": "sandberth-operator", **spec},
        "status": {"phase": "Pending", "conditions": conditions},
    }


def an_event(source, reason, message="why", minute=0):
    at = f"2030-01-01T12:{minute:02}:00Z"
    return {"source": {"component": source}, "reason": reason, "message": message, "lastTimestamp": at}


async def explained(pod, events=()):
    async with scripted_server() as server, Client(server.access) as client:
        if events is None:
            server.answer(status(403, "Forbidden"), status=403)
        else:
            server.answer({"metadata": {"resourceVersion": "1"}, "items": list(events)})
        return await explain_unbound(client, pod)


@pytest.mark.parametrize(
    ("events", "reason", "words"),
    [
        ([an_event("karpenter", "FailedScheduling", "no instance type")], "NoNodeAdded", "no instance type"),
        ([an_event("karpenter", "Nominated", "on: nodeclaim/a")], "NodeComing", "Karpenter is adding a node"),
        ([an_event("karpenter", "Nominated", "on: nodeclaim/a, node/b")], "NodeExists", "node/b"),
        ([an_event("cluster-autoscaler", "NotTriggerScaleUp", "max size")], "NoNodeAdded", "max size"),
        ([an_event("cluster-autoscaler", "TriggeredScaleUp")], "NodeComing", "Cluster Autoscaler is adding a node"),
        (
            [an_event("karpenter", reason, minute=at) for reason, at in (("Nominated", 5), ("FailedScheduling", 1))],
            "NodeComing",
            "12:05",
        ),
        ([an_event("eks-auto-mode/compute", "Nominated", "on: nodeclaim/a")], "NodeComing", "is adding a node"),
        ([an_event("eks-auto-mode/compute", "FailedScheduling", "no instance type")], "NoNodeAdded", "no instance"),
        (
            [an_event("cluster-autoscaler", reason, "GCE quota") for reason in ("TriggeredScaleUp", "FailedScaleUp")],
            "NoNodeAdded",
            "has failed to add a node",
        ),
        ([an_event("default-scheduler", "FailedScheduling"), {"source": {}}], "NoAnswer", "docs/autoscalers.md"),
        (None, "Forbidden", "the role view in this namespace"),
    ],
)
async def test_unbound_pod_is_explained_by_the_latest_event_of_an_autoscaler(events, reason, words):
    answer = (await explained(a_pod(), events)).autoscaler

    assert answer.reason == reason
    assert words in answer.message


async def test_earlier_answers_do_not_count_for_a_pod_that_is_not_marked_as_unschedulable():
    unbound = await explained(a_pod(conditions=None), [an_event("karpenter", "Nominated")])

    assert unbound.autoscaler.reason == "NotAsked"


@pytest.mark.parametrize(("name", "binder"), [("sandberth-operator", "the operator"), ("sandberth", "kube-scheduler")])
async def test_explanation_says_who_will_bind_the_pod(name, binder):
    assert (await explained(a_pod(schedulerName=name))).waits_for.startswith(f"waits for {binder}")


async def test_pod_with_a_node_is_not_explained_as_unbound():
    assert await explained(a_pod(nodeName="a")) is None
