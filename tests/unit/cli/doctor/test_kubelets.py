"""Tests what `doctor` concludes from the kubelets' settings."""

from types import SimpleNamespace

import pytest

from sandberth.cli.doctor.checks.kubelets import check_kubelets
from sandberth.kube.api.errors import ApiError
from sandberth.kube.shorthand import parse_tolerations

RESERVED = {"kubeReserved": {"memory": "1Gi"}}
LIMITED = {"podPidsLimit": 100}
NODE = {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


@pytest.mark.parametrize(
    ("config", "cgroup", "expected"),
    [
        ({"podPidsLimit": -1}, 2, [("warning", "singleProcessOOMKill: true"), ("warning", "podPidsLimit: 4096")]),
        ({"podPidsLimit": 100}, 1, [("ok", "")]),
        ({"podPidsLimit": 100, "singleProcessOOMKill": True}, 2, [("ok", "")]),
        (LIMITED | {"evictionHard": {"memory.available": "0%"}}, 1, [("ok", "")]),
        (
            LIMITED | {"evictionHard": {"memory.available": "100Mi"}, "kubeReserved": {}},
            1,
            [("warning", "systemReserved"), ("ok", "")],
        ),
        (LIMITED | {"evictionSoft": {"memory.available": "0.5%"}}, 1, [("ok", "")] * 2),
        (LIMITED | {"kubeReserved": {"cpu": "1", "memory": "0"}}, 1, [("warning", "systemReserved")]),
        (LIMITED | {"enforceNodeAllocatable": ["none"]}, 1, [("warning", "systemReserved")]),
        (None, 2, [("skipped", "nodes/proxy")]),
    ],
)
async def test_doctor_names_each_missing_setting_or_says_that_it_could_not_look(config, cgroup, expected):
    async def get(_path):
        if config is None:
            raise ApiError(403, "Forbidden", "no")
        return {"kubeletconfig": RESERVED | config}

    async def send(*_, **__):
        return f"# TYPE kubelet_cgroup_version gauge\nkubelet_cgroup_version {cgroup}\n".encode()

    findings = await check_kubelets(SimpleNamespace(get=get, send=send), [NODE])

    for finding, (severity, fix) in zip(findings, expected, strict=True):
        assert (finding.severity, fix in finding.fix) == (severity, True)


async def test_selector_that_matches_no_node_does_not_pass():
    assert [finding.severity for finding in await check_kubelets(None, [])] == ["skipped"]


def a_node(name, **spec):
    return NODE | {"metadata": {"name": name}, "spec": spec}


async def nodes_asked(nodes, tolerations=""):
    asked = []

    async def get(path):
        asked.append(path.split("/")[-3])
        return {"kubeletconfig": {"podPidsLimit": 100, "singleProcessOOMKill": True}}

    await check_kubelets(SimpleNamespace(get=get), nodes, parse_tolerations(tolerations))
    return asked


@pytest.mark.parametrize("count", [1, 49, 50, 51, 99, 100, 101, 1_000])
async def test_doctor_reads_up_to_fifty_kubelets_from_the_whole_list(count):
    asked = await nodes_asked([a_node(f"{number:04}") for number in range(count)])

    assert len(asked) == len(set(asked)) == min(count, 50)
    assert int(max(asked)) >= count - 1 - count / 50


@pytest.mark.parametrize(
    ("key", "effect", "tolerations", "is_checked"),
    [
        ("node-role.kubernetes.io/control-plane", "NoSchedule", "", False),
        ("node-role.kubernetes.io/control-plane", "NoSchedule", "dedicated", False),
        ("node-role.kubernetes.io/control-plane", "NoSchedule", "node-role.kubernetes.io/control-plane", True),
        ("node-role.kubernetes.io/control-plane", "PreferNoSchedule", "", True),
        ("CriticalAddonsOnly", "NoExecute", "", False),
        ("dedicated", "NoSchedule", "", True),
    ],
)
async def test_doctor_leaves_out_nodes_that_take_only_system_pods(key, effect, tolerations, is_checked):
    nodes = [a_node("tainted", taints=[{"key": key, "effect": effect}]), a_node("worker")]

    assert await nodes_asked(nodes, tolerations) == (["tainted", "worker"] if is_checked else ["worker"])


async def test_each_cause_of_unreadable_settings_gets_its_own_fix():
    errors = {
        "a": ApiError(403, "Forbidden", "eve may not"),
        "b": ApiError(404, "", "404 page not found"),
        "c": ApiError(405, "", "Debug endpoints are disabled."),
        "d": ApiError(503, "ServiceUnavailable", "error trying to reach service"),
        "e": ApiError(403, "", "Forbidden (user=kube-apiserver-kubelet-client)"),
    }

    async def get(path):
        raise errors[path.split("/")[-3]]

    forbidden, off, broken = await check_kubelets(SimpleNamespace(get=get), [a_node(name) for name in errors])

    assert "of a: 403" in forbidden.message
    assert "of b, c: its kubelet has /configz switched off" in off.message
    assert "of d, e: 503" in broken.message
    assert ["nodes/proxy" in each.fix for each in (forbidden, off, broken)] == [True, False, False]
