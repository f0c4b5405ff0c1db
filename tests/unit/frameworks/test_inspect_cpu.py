"""Tests how much CPU a sample's services request, and what a timeout says about it."""

from functools import partial
from types import SimpleNamespace

import pytest

from sandberth.client import ExecTimeout, InvalidSandbox
from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.plan import ConfigError
from sandberth.frameworks.evaluations.running import RunningSample
from sandberth.frameworks.inspect_ai.config import plan_of
from sandberth.frameworks.inspect_ai.framework import INSPECT
from tests.support.inspect_fakes import Cluster

CPU = "SANDBERTH_INSPECT_CPU"
RESERVE = "SANDBERTH_INSPECT_RESERVE_CPU"
SHARED = {RESERVE: "false"}


def planner(variables, default, **others):
    services = {"default": {"entrypoint": [], **default}, **others}
    document = {"services": {name: {"image": "a:1", **keys} for name, keys in services.items()}}
    return partial(compose_plan, INSPECT, document, variables)


async def created(variables, default, ids="0 0 0", **others):
    cluster = Cluster(ids)
    await cluster.samples.start(planner(variables, default, **others), "task", "sample")
    return cluster.created[-1]


def cpus_of(fields):
    """Return the request and the limit of each container."""
    spec = fields["template"]["spec"]
    return [(each["resources"]["requests"]["cpu"], each["resources"]["limits"]["cpu"]) for each in spec["containers"]]


@pytest.mark.parametrize("default", [{}, {"hostname": "box"}], ids=["plain", "template"])
@pytest.mark.parametrize(
    ("keys", "variables", "cpu"),
    [({}, {}, "1"), ({"cpus": 0.4}, {}, "400m"), ({}, {CPU: "4"}, "4"), ({"cpus": 2}, {CPU: "4"}, "2")],
)
async def test_default_service_requests_its_whole_limit_by_default(default, keys, variables, cpu):
    assert cpus_of(await created(variables, default | keys)) == [(cpu, cpu)]


async def test_other_service_requests_its_whole_limit_only_if_it_sets_cpus():
    fields = await created({CPU: "4"}, {}, db={"cpus": 2}, web={})

    assert cpus_of(fields) == [("4", "4"), ("2", "2"), ("100m", "4")]


@pytest.mark.parametrize(("text", "is_on"), [("", True), ("0", False), ("False", False), (" 1", True), ("YES", True)])
async def test_plain_service_shares_its_cpu_only_if_the_variable_is_false(text, is_on):
    assert ("image" in await created({RESERVE: text}, {})) != is_on


def test_variable_with_another_value_is_rejected_by_name():
    with pytest.raises(ConfigError, match=f"{RESERVE} must be true or false, not '4'"):
        planner({RESERVE: "4"}, {})()


async def test_plain_service_with_reserved_cpu_keeps_its_other_settings():
    keys = {"environment": {"A": "$$(B)"}, "network_mode": "none", "gpus": 1, "runtime": "gvisor", "image": "a"}

    fields = await created({}, keys, ids="7 8 8")

    (container,) = fields["template"]["spec"]["containers"]
    assert fields.keys() == {"template", "network", "keep_alive", "labels", "annotations"}
    assert fields["template"]["spec"]["runtimeClassName"] == "gvisor"
    assert container["env"] == [{"name": "A", "value": "$$(B)"}]
    assert container["resources"]["limits"] == {"cpu": "1", "memory": "4Gi", "nvidia.com/gpu": "1"}
    assert (container["imagePullPolicy"], container["securityContext"]["runAsUser"]) == ("IfNotPresent", 0)


async def test_impossible_size_with_reserved_cpu_names_its_field():
    with pytest.raises(InvalidSandbox, match="cpu must be a quantity"):
        await created({}, {"cpus": 200_000})


async def warnings_after_two_timeouts(caplog, plan, index=0):
    sample = RunningSample(INSPECT, SimpleNamespace(name="box"), plan)
    for _ in range(2):
        with pytest.raises(ExecTimeout):
            async with sample.call(plan.services[index]):
                raise ExecTimeout(("make",), 1, killed=True)
    return caplog.messages


@pytest.mark.parametrize(
    ("variables", "keys", "names_reserving", "names_the_limit"),
    [
        (SHARED, {"cpus": 1}, True, False),
        (SHARED, {}, True, True),
        (SHARED | {CPU: "4"}, {}, True, False),
        (SHARED | {CPU: "4"}, {"hostname": "box"}, True, False),
        ({}, {}, False, True),
        ({}, {"cpus": 1}, False, False),
        (SHARED, {"cpus": 1, "hostname": "box"}, False, False),
    ],
)
async def test_first_timeout_warns_if_cpu_is_shared_or_limited_by_default(
    caplog, variables, keys, names_reserving, names_the_limit
):
    messages = await warnings_after_two_timeouts(caplog, planner(variables, keys)())

    assert len(messages) == (names_reserving or names_the_limit)
    assert (f"set {RESERVE}=true" in caplog.text, "only one CPU" in caplog.text) == (names_reserving, names_the_limit)


async def test_timeout_in_another_service_advises_its_own_cpus(caplog):
    (message,) = await warnings_after_two_timeouts(caplog, planner({}, {}, web={})(), index=1)

    assert "give the service `cpus`" in message


def template(resources):
    return "{podTemplate: {spec: {containers: [{name: a, image: a, resources: " + resources + "}]}}}"


@pytest.mark.parametrize(
    ("spec", "warns"),
    [
        ("{image: a, resources: {cpu: 1, memory: 1Gi}}", True),
        ("{image: a, resources: {cpu: 1, minCpu: 0.5, memory: 1Gi}}", True),
        ("{image: a, resources: {cpu: 1, minCpu: 1000m, memory: 1Gi}}", False),
        (template("{limits: {cpu: 1}}"), False),
        (template("{requests: {cpu: 0.5}, limits: {cpu: 1}}"), True),
        (template("{}"), True),
        (template("[{cpu: 1}]"), True),
        (template("{limits: {cpu: 1}}}, {name: helper, image: a, resources: {}"), False),
        ("{podTemplate: {spec: {resources: {limits: {cpu: 1}}, containers: [{name: a, image: a}]}}}", False),
    ],
)
async def test_manifest_ignores_the_variable_and_its_timeouts_advise_reserving(caplog, tmp_path, spec, warns):
    file = tmp_path / "sandberth.yaml"
    file.write_text(f"{{apiVersion: sandberth.dev/v1alpha1, kind: Sandbox, spec: {spec}}}")
    plan = plan_of(str(file), SHARED)

    await warnings_after_two_timeouts(caplog, plan)

    assert plan == plan_of(str(file), {})
    advice = "podTemplate" if "podTemplate" in spec else "minCpu to its cpu"
    assert (f"{advice} in sandberth.yaml" in caplog.text) == warns
