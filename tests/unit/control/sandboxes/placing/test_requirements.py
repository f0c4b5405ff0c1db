"""Tests how the objects that a Sandbox refers to change its requirements."""

from unittest.mock import AsyncMock

import pytest

from sandberth.control.scheduling.requirements import Validator
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import claim_path, namespace_path, runtime_class_path, volume_path
from tests.unit.fake_api import Harness

CONTAINER = {"name": "main", "image": "busybox", "resources": {"requests": {"cpu": "1", "memory": "1Gi"}}}


@pytest.fixture
async def harness():
    return Harness()


async def validate(harness, **pod_spec):
    uid = harness.apply(image=None, podTemplate={"spec": {"containers": [CONTAINER], **pod_spec}})
    sandbox = harness.state.stores.sandboxes.get(uid).parse()
    return await Validator(harness.state).validate(sandbox)


@pytest.mark.parametrize(("allowed", "is_valid"), [("hostNetwork", True), ("hostPID", False), ("", False)])
async def test_sandbox_may_use_a_host_feature_only_if_an_annotation_on_the_operators_namespace_allows_it(
    harness, allowed, is_valid
):
    metadata = {"annotations": {names.HOST_FEATURES_ANNOTATION: allowed}}
    harness.api.objects[namespace_path(names.NAMESPACE)] = {"metadata": metadata}

    verdict = await validate(harness, hostNetwork=True)

    assert (verdict.requirements is not None) is is_valid
    assert verdict.message == ("" if is_valid else "hostNetwork is not allowed in a Sandbox")


async def test_sandbox_with_a_missing_runtime_class_is_invalid_and_the_message_names_the_field(harness):
    verdict = await validate(harness, runtimeClassName="kata")

    assert verdict.requirements is None
    assert verdict.message == "podTemplate.spec.runtimeClassName: there is no RuntimeClass kata"


async def test_overhead_of_a_runtime_class_is_added_to_the_effective_request(harness):
    harness.api.objects[runtime_class_path("kata")] = {"overhead": {"podFixed": {"cpu": "250m"}}}

    verdict = await validate(harness, runtimeClassName="kata")

    assert verdict.requirements.requests.cpu_millicores == 1250
    assert verdict.depends_on_other_objects


async def test_persistent_volume_restricts_where_a_sandbox_can_be_placed_only_if_it_has_a_node_affinity(harness):
    terms = [{"matchExpressions": [{"key": "disk", "operator": "In", "values": ["here"]}]}]
    volume_specs = {"shared": {}, "local": {"nodeAffinity": {"required": {"nodeSelectorTerms": terms}}}}
    for name, spec in volume_specs.items():
        harness.api.objects[claim_path("team", name)] = {"spec": {"volumeName": name}}
        harness.api.objects[volume_path(name)] = {"spec": spec}
    validator = Validator(harness.state)

    assert await validator.volumes("team", ["shared"]) == ()
    assert len(await validator.volumes("team", ["shared", "local"])) == 1


async def test_persistent_volume_claim_does_not_restrict_placement_if_the_operator_may_not_read_it(harness):
    harness.api.get = AsyncMock(side_effect=ApiError(403, "Forbidden", "no permission"))

    assert await Validator(harness.state).volumes("team", ["data"]) == ()


async def test_server_error_while_reading_a_persistent_volume_claim_is_raised(harness):
    harness.api.get = AsyncMock(side_effect=ApiError(503, "ServiceUnavailable", "try again"))

    with pytest.raises(ApiError, match="try again"):
        await Validator(harness.state).volumes("team", ["data"])
