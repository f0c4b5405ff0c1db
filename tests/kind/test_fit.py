"""Sandberth's fit check agrees with the kubelet's: exactly the free amount fits, and any more does not."""

from collections.abc import Iterator

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.kube import names
from tests.kind.bed import KindBed, Object, a_sandbox
from tests.kind.installation import report_now, report_of
from tests.kind.rooms import (
    TOLERANT,
    a_container,
    a_pod,
    a_templated_sandbox,
    allocatable,
    condition_of,
    settled,
    wait_until_quiet,
)


def on(node: str) -> Object:
    return {"nodeSelector": {"kubernetes.io/hostname": node}}


def waits_for(bed: KindBed, name: str, namespace: str, why: str) -> None:
    waiting = bed.wait_for_phase(name, names.Phase.PENDING, namespace)
    assert condition_of(waiting, "Placed")["reason"] == "NoEligibleNode"
    assert waiting["status"]["placement"]["rejected"].get(why), waiting["status"]["placement"]


# The effective requests of the Pods below. They are computed here because some versions of `kubectl describe` omit
# Pod-level requests, which the kubelet counts.
PEAK = Resources(max(150, 21 + 120), 7_000_000 + 100 * 2**20)
OVERHEAD = Resources(17 + 30, 1_234_567 + 12_345_678)
LEVEL = Resources(45, 20 * 2**20)


@pytest.fixture
def room(bed: KindBed, namespace: str, own_node: str) -> Iterator[Resources]:
    """A node's free resources next to Pods whose effective requests exceed the sum of their containers."""
    node, runtime_class = own_node, f"heavy-{namespace}"
    room = settled(bed, node) - PEAK - OVERHEAD - LEVEL
    first = a_container("first", {"cpu": "150m", "memory": "10Mi"}, ("true",))
    side = a_container("side", {"cpu": "21m", "memory": "7M"}, restartPolicy="Always")
    late = a_container("late", {"cpu": "120m", "memory": "100Mi"}, ("true",))
    small = a_container(requests={"cpu": "17m", "memory": 1_234_567})
    bed.apply(
        [
            {
                "apiVersion": "node.k8s.io/v1",
                "kind": "RuntimeClass",
                "metadata": {"name": runtime_class},
                "handler": "runc",
                "overhead": {"podFixed": {"cpu": "30m", "memory": 12_345_678}},
            },
            a_pod("peak", node, small, initContainers=[first, side, late]),
            a_pod("overhead", node, small, runtimeClassName=runtime_class),
            a_pod("level", node, small, resources={"requests": {"cpu": "45m", "memory": "20Mi"}}),
        ],
        namespace,
    )

    def run() -> bool:
        return all(pod["status"].get("phase") == "Running" for pod in bed.list("Pod", namespace))

    bed.wait(run, "the Pods run", 90, namespace)
    yield room
    bed.kubectl("delete", "runtimeclass", runtime_class)


def test_sandbox_that_fits_exactly_runs_and_one_with_a_millicore_more_gets_no_pod(
    bed: KindBed, namespace: str, own_node: str, room: Resources
) -> None:
    own = on(own_node) | TOLERANT
    more = a_container(requests={"cpu": f"{room.cpu_millicores + 1}m", "memory": "16Mi"})
    bed.apply(a_templated_sandbox("more", more, fields=own), namespace)
    waits_for(bed, "more", namespace, "InsufficientCpu")
    assert bed.get("Pod", "more", namespace) is None

    whole = a_container(requests={"cpu": f"{room.cpu_millicores}m", "memory": str(room.memory_bytes)})
    bed.apply(a_templated_sandbox("whole", whole, fields=own), namespace)

    box = bed.wait_for_phase("whole", namespace=namespace)
    assert box["status"]["placement"]["attempt"] == 1
    report_now(bed, own_node)
    requested = report_of(bed, own_node).requested
    assert requested is not None
    assert Resources(cpu_millicores(requested.cpu), whole_bytes(requested.memory)) == allocatable(bed, own_node)


@pytest.mark.alone  # A Sandbox without a podTemplate has no tolerations, so the test needs a worker to itself.
def test_memory_is_not_overcommitted_even_by_one_byte(bed: KindBed, namespace: str) -> None:
    wait_until_quiet(bed, namespace)
    node = bed.workers[0]
    memory = settled(bed, node).memory_bytes

    def asking(name: str, amount: int) -> Object:
        return a_sandbox(name, cpu="100m", memory=str(amount), placement=on(node))

    bed.apply(asking("byte", memory + 1), namespace)
    waits_for(bed, "byte", namespace, "InsufficientMemory")
    bed.apply(asking("whole", memory), namespace)
    assert bed.wait_for_phase("whole", namespace=namespace)["status"]["placement"]["attempt"] == 1
    bed.apply(asking("small", 2**20), namespace)
    waits_for(bed, "small", namespace, "InsufficientMemory")

    bed.kubectl("delete", "sandbox", "whole", "--namespace", namespace)
    for name in ("small", "byte"):
        bed.kubectl("delete", "sandbox", name, "--namespace", namespace)
