"""A namespace with as many Sandboxes as fit, CPU overcommitted four times; then it is deleted with them in it."""

import math
from collections import Counter
from collections.abc import Iterator

import pytest

from sandberth.kube import names
from tests.kind.bed import KindBed, Object, a_sandbox, new_namespace
from tests.kind.installation import FlagsMap, report_now, report_of, wait_for_true_views
from tests.kind.rooms import allocatable, condition_of, described, settled, wait_until_quiet
from tests.kind.watching import Recording

pytestmark = pytest.mark.alone

COUNT = 20  # At least this many Sandboxes must run.
OVERCOMMIT = 4  # The default of the flag best-of-k-max-overcommit.
MILLICORES = 500
MOST_A_NODE = 60  # This stays well below the kubelet's limit of 110 Pods.
SECONDS = 150


@pytest.fixture(scope="module")
def namespace(bed: KindBed) -> Iterator[str]:
    """One namespace for the whole module, because the second test deletes what the first one created."""
    with new_namespace(bed) as name:
        yield name


def boxes(first: int, last: int) -> list[Object]:
    return [a_sandbox(f"box-{number}", cpu=f"{MILLICORES}m", memory="16Mi") for number in range(first, last)]


def phases(bed: KindBed, namespace: str) -> Counter[str]:
    found = bed.list(names.SANDBOX_KIND, namespace)
    return Counter(box.get("status", {}).get("phase", "") for box in found)


def nodes_of(bed: KindBed, namespace: str) -> Counter[str]:
    return Counter(box["status"].get("nodeName", "") for box in bed.list(names.SANDBOX_KIND, namespace))


def the_rest_waits(bed: KindBed, namespace: str) -> bool:
    """Return whether every Sandbox runs or reports that no node fits, and at least one reports that."""
    waiting = [
        box for box in bed.list(names.SANDBOX_KIND, namespace) if box.get("status", {}).get("phase") == "Pending"
    ]
    told = all(condition_of(box, "Placed").get("reason") == "NoEligibleNode" for box in waiting)
    return told and set(phases(bed, namespace)) == {"Running", "Pending"}


def test_workers_fill_evenly_to_four_times_their_cpu_and_no_kubelet_refuses_a_pod(
    bed: KindBed, namespace: str, flags: FlagsMap
) -> None:
    wait_until_quiet(bed, namespace)
    flags.set({"sandbox-placement-id-reconciliation": "true", "best-of-k-alpha": "0"})
    report_now(bed, *bed.workers)
    room = {node: OVERCOMMIT * settled(bed, node).cpu_millicores for node in bed.workers}
    part = math.floor(0.75 * sum(room.values()) / MILLICORES)
    beyond = math.ceil(sum(room.values()) / MILLICORES) + 6
    assert beyond / len(bed.workers) < MOST_A_NODE, "a machine of this size takes larger Sandboxes"

    with Recording(bed, "Pod", namespace) as pods:
        bed.apply(boxes(0, part), namespace)
        bed.wait(lambda: phases(bed, namespace) == {"Running": part}, f"{part} run", SECONDS, namespace)
        counts = nodes_of(bed, namespace)
        assert set(counts) == set(bed.workers)
        assert max(counts.values()) - min(counts.values()) <= 1, counts

        bed.apply(boxes(part, beyond), namespace)
        bed.wait(lambda: the_rest_waits(bed, namespace), "the rest waits", SECONDS, namespace)

    assert {pod["status"].get("reason") for pod in pods.versions} == {None}, "a kubelet refused one"
    assert len({pod["metadata"]["uid"] for pod in pods.versions}) == phases(bed, namespace)["Running"], "one Pod each"
    for node, count in nodes_of(bed, namespace).items():
        if node:
            # Free capacity varies, because kube-scheduler may put CoreDNS and both operators on one worker.
            assert count == room[node] // MILLICORES, "not as many as fit into four times the free CPU"
            assert count * MILLICORES > (OVERCOMMIT - 1) * allocatable(bed, node).cpu_millicores
            assert described(bed, node).cpu_millicores <= allocatable(bed, node).cpu_millicores
    for box in bed.list(names.SANDBOX_KIND, namespace):
        if box["status"]["phase"] == names.Phase.PENDING:
            assert "0 of 3 nodes are eligible" in condition_of(box, "Placed")["message"]
            rejected = box["status"]["placement"]["rejected"]
            assert rejected.get("OvercommitLimit", 0) + rejected.get("InsufficientCpu", 0) == len(bed.workers)


def test_deleting_a_namespace_removes_its_sandboxes_and_frees_their_capacity(bed: KindBed, namespace: str) -> None:
    bed.apply(boxes(0, COUNT), namespace)  # This changes nothing if the previous test has filled the namespace.
    bed.wait(lambda: phases(bed, namespace)["Running"] >= COUNT, f"{COUNT} run", SECONDS, namespace)
    uids = {box["metadata"]["uid"] for box in bed.list(names.SANDBOX_KIND, namespace)}

    bed.kubectl("delete", "namespace", namespace, f"--timeout={SECONDS}s", timeout_seconds=SECONDS + 20)

    assert bed.get("Namespace", namespace) is None
    left = [pod for pod in bed.list("Pod") if pod["metadata"]["namespace"] == namespace]
    assert left == []
    wait_for_true_views(bed)

    def still_reported() -> list[str]:
        lines = [line for node in bed.workers for line in report_of(bed, node).sandboxes]
        return [line for line in lines if line.partition(".")[0] in uids]

    report_now(bed, *bed.workers)
    bed.wait(lambda: not still_reported(), "no report lists any of them")
