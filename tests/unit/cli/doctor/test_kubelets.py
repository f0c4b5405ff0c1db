"""Tests what `doctor` concludes from the kubelets' settings."""

from types import SimpleNamespace

import pytest

from sandberth.cli.doctor.checks.kubelets import check_kubelets
from sandberth.kube.api.errors import ApiError

NODE = {"metadata": {"name": "a"}, "status": {"conditions": [{"type": "Ready", "status": "True"}]}}


@pytest.mark.parametrize(
    ("config", "cgroup", "expected"),
    [
        ({"podPidsLimit": -1}, 2, [("warning", "singleProcessOOMKill: true"), ("warning", "podPidsLimit: 4096")]),
        ({"podPidsLimit": 100}, 1, [("ok", "")]),
        ({"podPidsLimit": 100, "singleProcessOOMKill": True}, 2, [("ok", "")]),
        (None, 2, [("skipped", "nodes/proxy")]),
    ],
)
async def test_doctor_names_each_missing_setting_or_says_that_it_could_not_look(config, cgroup, expected):
    async def get(_path):
        if config is None:
            raise ApiError(403, "Forbidden", "no")
        return {"kubeletconfig": config}

    async def send(*_, **__):
        return f"# TYPE kubelet_cgroup_version gauge\nkubelet_cgroup_version {cgroup}\n".encode()

    findings = await check_kubelets(SimpleNamespace(get=get, send=send), [NODE])

    for finding, (severity, fix) in zip(findings, expected, strict=True):
        assert (finding.severity, fix in finding.fix) == (severity, True)


async def test_selector_that_matches_no_node_does_not_pass():
    assert [finding.severity for finding in await check_kubelets(None, [])] == ["skipped"]
