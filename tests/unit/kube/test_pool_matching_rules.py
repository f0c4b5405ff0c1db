"""Tests which templates a pool cannot serve, what a miss says, and which quotas count a warm Pod."""

import pytest

from sandberth.control.scheduling.quota import counts_warm_pod
from sandberth.kube import names
from sandberth.kube.names import RunAs
from sandberth.kube.podbuilding.matching import shape_of, unsupported_field
from sandberth.kube.resources.poddecoding import convert_pod
from sandberth.kube.resources.podterms import anti_affinity_terms
from sandberth.kube.resources.sandbox import Sandbox
from sandberth.kube.resources.sandboxpool import PoolSpec

REQUIRED = "requiredDuringSchedulingIgnoredDuringExecution"
CONTAINERS = [{"name": "main", "image": "busybox"}]
IMAGE = {"image": "busybox", "resources": {"cpu": "1", "memory": "1Gi"}}
POOL = PoolSpec.model_validate({"template": {"spec": IMAGE}, "freeKeys": ["tenant"]})


def a_sandbox(spec, **metadata):
    metadata = {"name": "box", "namespace": "team", "uid": "u", "resourceVersion": "1", **metadata}
    return Sandbox.from_object({"metadata": metadata, "spec": spec})


def anti_affinity(**term):
    return {"podAntiAffinity": {REQUIRED: [{"topologyKey": "zone", "labelSelector": {}, **term}]}}


@pytest.mark.parametrize(
    ("fields", "words"),
    [
        ({"affinity": anti_affinity(mismatchLabelKeys=["tenant"])}, "the label tenant"),
        ({"affinity": anti_affinity(labelSelector={"matchLabels": {"tenant": "a"}})}, "the label tenant"),
        ({"affinity": {"podAffinity": {REQUIRED: [{"topologyKey": "zone"}]}}}, "affinity.podAffinity"),
        ({"topologySpreadConstraints": [{"whenUnsatisfiable": "DoNotSchedule"}]}, "topologySpreadConstraints[0]"),
        ({"affinity": anti_affinity(labelSelector={"matchLabels": {"app": "a"}})}, None),
        ({"topologySpreadConstraints": [{"whenUnsatisfiable": "ScheduleAnyway"}]}, None),
    ],
)
def test_sandbox_with_required_pod_affinity_or_hard_topology_spread_cannot_use_a_warm_pod(fields, words):
    why = unsupported_field(a_sandbox({"podTemplate": {"spec": {"containers": CONTAINERS, **fields}}}), POOL)

    assert why is None if words is None else words in why


def test_pod_anti_affinity_with_mismatch_label_keys_selects_only_pods_with_another_value_of_the_label():
    selector = {"matchExpressions": [{"key": "tenant", "operator": "Exists"}]}
    affinity = anti_affinity(labelSelector=selector, mismatchLabelKeys=["tenant"])

    [term] = anti_affinity_terms(affinity, "team", {"tenant": "red"})

    assert term.selectors == ["tenant", "tenant notin (red)"]
    others = (("team", {"tenant": "blue"}), ("team", {"tenant": "red"}), ("team", {}), ("else", {"tenant": "blue"}))
    assert [term.selects(*other) for other in others] == [True, False, False, False]


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"image": "python"}, 'spec.image ("python" instead of "busybox")'),
        ({"resources": {"cpu": "0.5", "memory": "1024Mi"}}, "spec.resources.cpu (500m instead of 1)"),
        ({"command": ["id"]}, 'spec.command (["id"] instead of unset)'),
        ({"env": [{"name": "TOKEN", "value": "secret"}]}, "spec.env"),
    ],
)
def test_message_about_a_sandbox_that_differs_from_its_pool_shows_both_values_but_hides_env_values(fields, text):
    own, template = (shape_of(a_sandbox(spec), POOL, RunAs.ROOT) for spec in (IMAGE | fields, IMAGE))

    assert own.describe_differences(template, 5) == text


@pytest.mark.parametrize(
    "key", ["kustomize.toolkit.fluxcd.io/name", "helm.toolkit.fluxcd.io/name", "karpenter.sh/do-not-disrupt"]
)
def test_flux_and_karpenter_labels_and_annotations_do_not_keep_a_sandbox_from_matching_a_pool(key):
    marked = a_sandbox(IMAGE, labels={key: "a"}, annotations={key: "a"})

    assert shape_of(marked, POOL, RunAs.ROOT) == shape_of(a_sandbox(IMAGE), POOL, RunAs.ROOT)


def of_class(operator, *values):
    return {
        "scopeSelector": {"matchExpressions": [{"scopeName": "PriorityClass", "operator": operator, "values": values}]}
    }


@pytest.mark.parametrize(
    ("quota", "counts"),
    [
        ({}, True),
        ({"scopes": ["BestEffort", "NotTerminating"]}, True),
        ({"scopes": ["NotBestEffort"]}, False),
        ({"scopes": ["Terminating"]}, False),
        (of_class("In", "batch"), True),
        (of_class("In", "other"), False),
        (of_class("NotIn", "batch"), False),
        (of_class("DoesNotExist"), False),
    ],
)
def test_resource_quota_counts_a_warm_pod_only_if_the_pod_matches_all_scopes_of_the_quota(quota, counts):
    owner = {"apiVersion": names.API_VERSION, "kind": names.SANDBOXPOOL_KIND, "uid": "pool", "controller": True}
    spec = {"containers": CONTAINERS, "priorityClassName": "batch"}

    assert counts_warm_pod(quota, convert_pod({"metadata": {"ownerReferences": [owner]}, "spec": spec})) == counts
