"""Tests how many Sandboxes fit on a node: CPU is overcommitted, memory is not, and other Pods count too."""

from collections.abc import Callable

import pytest

from tests.integration.support.applying import an_image_spec
from tests.integration.support.harness import Objects, wait_for
from tests.integration.support.node_group import VIEW_SECONDS, NodeGroup, a_sized_template

pytestmark = [pytest.mark.integration, pytest.mark.smoke]
Flags = Callable[..., None]


# --- CPU ---


def test_node_accepts_sandboxes_up_to_four_times_its_allocatable_cpu_by_default(node_group: NodeGroup) -> None:
    node = node_group.add_node(cpu="2")
    sandboxes = [f"box-{number}" for number in range(8)]

    for box in sandboxes:
        node_group.apply(box)
    node_group.running(*sandboxes)
    node_group.apply("more", an_image_spec(cpu="1m"))

    node_group.refused("more", text="1 OvercommitLimit")
    assert node_group.nodes_of() == {node: 8}
    assert node_group.container_resources("box-0") == {
        "limits": {"cpu": "1", "memory": "1Gi"},
        "requests": {"cpu": "250m", "memory": "1Gi"},
    }


def test_overcommit_flag_divides_the_cpu_request_of_the_pod(node_group: NodeGroup, flags: Flags) -> None:
    flags(best_of_k_max_overcommit="300")
    node_group.add_node(cpu="2")

    node_group.apply("box", an_image_spec(cpu="1"))
    node_group.running("box")

    resources = node_group.container_resources("box")
    assert resources["requests"]["cpu"] == "333m"
    assert resources["limits"]["cpu"] == "1"


def test_overcommit_below_100_percent_leaves_part_of_the_node_cpu_unused(node_group: NodeGroup, flags: Flags) -> None:
    flags(best_of_k_max_overcommit="50")
    node_group.add_node(cpu="2")

    node_group.apply("box")
    node_group.running("box")
    node_group.apply("more", an_image_spec(cpu="1m"))

    node_group.refused("more", text="1 OvercommitLimit")


def test_nodecapacity_overcommit_percent_overrides_the_global_flag(node_group: NodeGroup) -> None:
    node = node_group.add_node(cpu="1")
    node_group.limit(node, overcommitPercent=200)

    node_group.apply("box", an_image_spec(cpu="2"))
    status = node_group.running("box")
    node_group.apply("more", a_sized_template(requests={}) | {"resources": {"cpu": "1", "memory": "1Gi"}})
    node_group.refused("more", text="1 OvercommitLimit")
    node_group.set_capacity(node, overcommitPercent=300)

    assert status["placement"]["flags"]["overcommitPercent"] == 200
    assert node_group.container_resources("box")["requests"]["cpu"] == "1"
    assert node_group.running("more")["placement"]["flags"]["overcommitPercent"] == 300


def test_raising_overcommit_places_pending_sandboxes_and_leaves_existing_pods_unchanged(
    node_group: NodeGroup, flags: Flags
) -> None:
    flags(best_of_k_max_overcommit="200")
    node_group.add_node(cpu="1")
    node_group.apply("box")
    node_group.running("box")
    node_group.apply("large", an_image_spec(cpu="1500m"))
    node_group.refused("large", text="1 OvercommitLimit")
    before = node_group.pod("box")["metadata"]

    flags(best_of_k_max_overcommit="300")

    node_group.running("large")
    assert node_group.container_resources("large")["requests"]["cpu"] == "500m"
    assert node_group.pod("box")["metadata"]["uid"] == before["uid"]
    assert node_group.container_resources("box")["requests"]["cpu"] == "500m"


# --- memory, the Pod limit, and Pods of other workloads ---


def test_sandbox_with_a_pod_template_occupies_all_its_declared_memory_even_if_its_pod_requests_less(
    node_group: NodeGroup,
) -> None:
    node_group.add_node(memory="4Gi")
    spec = a_sized_template({"memory": "1Mi"}) | {"resources": {"cpu": "1", "memory": "3Gi"}}

    node_group.apply("box", spec)
    node_group.running("box")
    node_group.apply("more", spec)

    node_group.refused("more", text="1 InsufficientMemory")


def test_node_pod_limit_counts_both_sandbox_pods_and_other_pods(node_group: NodeGroup) -> None:
    node = node_group.add_node(pods=2)
    node_group.foreign_pod("other", node, {})
    wait_for(lambda: node_group.nodes_of(phases=["Running"]) == {node: 1}, what="the other pod runs")

    node_group.apply("box")
    node_group.running("box")
    node_group.apply("more")

    node_group.refused("more", text="1 TooManyPods")


def test_pods_of_other_workloads_use_node_capacity_until_they_are_deleted(node_group: NodeGroup) -> None:
    node = node_group.add_node(cpu="2", memory="4Gi")
    node_group.foreign_pod("cpu", node, {"cpu": "1900m"})
    node_group.foreign_pod("memory", node, {"memory": "3584Mi"})
    both = {"cpu": "1900m", "memory": "3584Mi"}
    wait_for(lambda: node_group.view(node).get("accounted") == both, VIEW_SECONDS, "the operator counts the other pods")

    node_group.apply("cpu-bound", an_image_spec(cpu="408m", memory="1Mi"))
    node_group.apply("memory-bound", an_image_spec(cpu="1m", memory="1Gi"))
    node_group.apply("fits", an_image_spec(cpu="400m", memory="256Mi"))

    node_group.running("fits")
    node_group.refused("cpu-bound", text="1 InsufficientCpu")
    node_group.refused("memory-bound", text="1 InsufficientMemory")
    node_group.delete("cpu", "Pod")
    node_group.delete("memory", "Pod")
    node_group.running("cpu-bound", "memory-bound")


def test_succeeded_pod_uses_no_node_capacity(node_group: NodeGroup, objects: Objects) -> None:
    node = node_group.add_node(memory="1Gi")
    objects.create(
        {
            "apiVersion": "v1",
            "kind": "Pod",
            "metadata": {
                "name": "ends",
                "namespace": node_group.namespace,
                "annotations": {"kwok.sandberth.test/exit": "0", "kwok.sandberth.test/exit-after": "1ms"},
            },
            "spec": {
                "nodeName": node,
                "restartPolicy": "Never",
                "containers": [
                    {"name": "main", "image": "busybox", "resources": {"requests": {"memory": "1Gi"}}},
                ],
            },
        }
    )
    wait_for(lambda: node_group.nodes_of(phases=["Succeeded"]) == {node: 1}, what="the pod has ended")

    node_group.apply("box")

    assert node_group.running("box")["nodeName"] == node
