"""Tests `runtimeClassName` and `imagePullPolicy` in Sandboxes with `image`, against the real admission of Pods."""

import pytest

from sandberth.kube import names
from tests.integration.support.applying import an_image_spec
from tests.integration.support.pools import Pool

pytestmark = pytest.mark.integration
TAINT = {"key": "runtime", "value": "special", "effect": "NoSchedule"}


@pytest.fixture
def runtime_class(node_group, objects):
    name = f"special-{node_group.name}"
    objects.create(
        {
            "apiVersion": "node.k8s.io/v1",
            "kind": "RuntimeClass",
            "metadata": {"name": name},
            "handler": "special",
            "overhead": {"podFixed": {"cpu": "400m", "memory": "128Mi"}},
            "scheduling": {"nodeSelector": {"runtime": name}, "tolerations": [TAINT]},
        }
    )
    yield name
    objects.delete("RuntimeClass", name)


@pytest.mark.smoke
def test_sandboxes_go_to_the_nodes_of_their_runtime_class_until_its_overhead_fills_them(node_group, runtime_class):
    node_group.add_node(cpu="1")
    special = node_group.add_node(cpu="1", labels={"runtime": runtime_class}, taints=[TAINT])
    spec = an_image_spec("100m", "64Mi", runtimeClassName=runtime_class, imagePullPolicy="Never")

    for name in ("first", "second"):
        node_group.apply(name, spec)
        assert node_group.running(name)["nodeName"] == special
    node_group.apply("third", spec)

    node_group.refused("third", text="1 InsufficientCpu")
    pod = node_group.pod("second")["spec"]
    assert (pod["runtimeClassName"], pod["containers"][0]["imagePullPolicy"]) == (runtime_class, "Never")
    # Had the first Pod counted as changed by admission, the second would have been created unbound.
    assert pod["schedulerName"] != names.UNBOUND_SCHEDULER_NAME


@pytest.mark.parametrize("start", ["AtOnce", "OnClaim"])
def test_warm_pod_serves_only_a_sandbox_with_the_same_runtime_class(node_group, objects, runtime_class, start):
    node_group.add_node(labels={"runtime": runtime_class})
    plain = an_image_spec("100m", "64Mi", command=["sleep", "1d"], placement={"nodeSelector": node_group.selector})
    special = plain | {"runtimeClassName": runtime_class}
    (warm,) = Pool(objects, node_group.namespace, special, start=start).full().pods().values()

    node_group.apply("plain", plain)
    assert node_group.running("plain")["podName"] == "plain"
    node_group.apply("special", special)

    assert node_group.running("special")["podName"] == warm["metadata"]["name"]
    assert warm["spec"]["runtimeClassName"] == runtime_class


def test_sandbox_with_a_missing_runtime_class_gets_no_pod_and_the_message_names_the_field(node_group):
    node_group.add_node()

    node_group.apply("box", an_image_spec(runtimeClassName="missing"))

    assert node_group.refused("box", "InvalidPod") == "spec.runtimeClassName: there is no RuntimeClass missing"
