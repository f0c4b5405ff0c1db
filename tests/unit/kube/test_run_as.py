"""Tests which user and capabilities the Pod of a Sandbox with `image` gets."""

from dataclasses import replace

import pytest

from sandberth.kube.api.errors import ApiError
from tests.unit.fake_api import Bench

NOTHING = {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}}
ROOT = NOTHING | {"capabilities": {"drop": ["ALL"], "add": ["CHOWN", "DAC_OVERRIDE", "FOWNER", "SETGID", "SETUID"]}}
NON_ROOT = NOTHING | {"runAsNonRoot": True, "runAsUser": 65532}


@pytest.mark.parametrize(
    ("default", "asked", "context"),
    [
        ("Root", None, ROOT),
        ("Root", "NonRoot", NON_ROOT),
        ("NonRoot", None, NON_ROOT),
        ("NonRoot", "Root", ROOT),
        ("RootWithoutCapabilities", None, NOTHING),
    ],
)
async def test_run_as_in_the_spec_overrides_the_installations_default(default, asked, context):
    bench = Bench()
    bench.state.settings = replace(bench.state.settings, run_as=default)

    await bench.step(bench.apply(runAs=asked))

    assert bench.pod()["spec"]["containers"][0]["securityContext"] == context


async def test_pod_security_rejection_of_the_non_root_retry_is_reported_and_backs_off():
    bench = Bench()
    bench.api.refusals = [ApiError(403, "Forbidden", 'violates PodSecurity "restricted:latest"')] * 5

    await bench.step(bench.apply(), 4)

    assert bench.api.verbs() == ["create", "create", "status"]
    assert bench.status()["conditions"][0]["reason"] == "RefusedByPolicy"
