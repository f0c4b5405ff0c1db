"""Tests `runtimeClassName` and `imagePullPolicy`, from the spec to the Pod."""

from dataclasses import replace

import msgspec
import pytest
from pydantic import ValidationError

from sandberth.control.scheduling.quota import quota_demand
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube.podbuilding.building import build_pod, build_unplaced_pod
from sandberth.kube.resources.constraints import RuntimeClass
from sandberth.kube.resources.podrequests import PodSpecError, spec_requests
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image

SANDBOX = a_sandbox(an_image(runtimeClassName="gvisor", imagePullPolicy="Never"))
OVERHEAD = {"cpu": "250m", "memory": "128Mi"}


@pytest.mark.parametrize(("min_cpu_millicores", "cpu_request"), [(0, "250m"), (300, "300m")])
def test_overhead_is_reserved_on_top_of_the_divided_cpu_request_as_the_kubelet_counts_it(
    min_cpu_millicores, cpu_request
):
    asked = replace(
        requirements_of(SANDBOX.spec, RuntimeClass(overhead={"podFixed": OVERHEAD})),
        min_cpu_millicores=min_cpu_millicores,
    )

    bound = build_pod(SANDBOX, 1, asked, node_name="node", node_uid="uid", overcommit_percent=400)
    unplaced = build_unplaced_pod(SANDBOX, 1, asked, overcommit_percent=400)

    for pod in (bound["spec"], unplaced["spec"]):
        assert (pod["runtimeClassName"], pod["containers"][0]["imagePullPolicy"]) == ("gvisor", "Never")
        assert pod["containers"][0]["resources"]["requests"]["cpu"] == cpu_request
        assert spec_requests(pod | {"overhead": OVERHEAD}) == asked.requests_at(400)


def test_node_selector_that_contradicts_the_runtime_class_is_named_in_the_error():
    runtime_class = msgspec.convert({"scheduling": {"nodeSelector": {"zone": "b"}}}, RuntimeClass)
    spec = a_sandbox(an_image(placement={"nodeSelector": {"zone": "a"}})).spec

    with pytest.raises(PodSpecError, match=r"spec\.placement asks for zone=a, its RuntimeClass for zone=b"):
        requirements_of(spec, runtime_class)


@pytest.mark.parametrize(("field", "value"), [("runtimeClassName", "gvisor"), ("imagePullPolicy", "Never")])
def test_operator_rejects_either_field_next_to_a_pod_template(field, value):
    with pytest.raises(ValidationError, match=f"{field} belongs to image; with podTemplate set it"):
        a_sandbox(a_template() | {field: value})


def test_runtime_class_changes_the_digest_and_what_a_sandbox_asks_of_a_quota():
    plain = a_sandbox(an_image()).spec
    special = a_sandbox(an_image(runtimeClassName="gvisor")).spec

    assert plain.digest != special.digest
    assert quota_demand(plain) != quota_demand(special)
