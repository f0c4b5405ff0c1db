"""Tests `resources.memoryLimit`, from the spec to the Pod."""

import pytest
from pydantic import ValidationError

from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube.podbuilding.building import build_pod
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image

PLAIN = a_sandbox(an_image())
UP_TO_4GI = a_sandbox(an_image(resources={"memoryLimit": "4Gi"}))


@pytest.mark.parametrize(("sandbox", "limit"), [(PLAIN, "1Gi"), (UP_TO_4GI, "4Gi")])
def test_pod_requests_the_memory_and_is_limited_to_the_memory_limit(sandbox, limit):
    requirements = requirements_of(sandbox.spec)

    pod = build_pod(sandbox, 1, requirements, node_name="node", node_uid="uid", overcommit_percent=400)

    resources = pod["spec"]["containers"][0]["resources"]
    assert resources == {"requests": {"cpu": "250m", "memory": "1Gi"}, "limits": {"cpu": "1", "memory": limit}}
    assert requirements.nominal.memory_bytes == 2**30


@pytest.mark.parametrize(
    ("spec", "message"),
    [
        (an_image(resources={"memoryLimit": "1023Mi"}), "memoryLimit must be at least memory, which is 1Gi"),
        (an_image(resources={"memoryLimit": "4GiB"}), "memoryLimit must be a quantity"),
        (an_image(memory="lots", resources={"memoryLimit": "4Gi"}), "memory must be a quantity"),
        (a_template() | {"resources": {"memoryLimit": "4Gi"}}, "memoryLimit belongs to image"),
    ],
)
def test_operator_rejects_an_invalid_memory_limit_that_was_stored(spec, message):
    with pytest.raises(ValidationError, match=message):
        a_sandbox(spec)


def test_memory_limit_changes_the_digest_and_what_a_sandbox_asks_of_a_quota():
    assert UP_TO_4GI.spec.digest != PLAIN.spec.digest
    assert quota_demand(UP_TO_4GI.spec) != quota_demand(PLAIN.spec)
