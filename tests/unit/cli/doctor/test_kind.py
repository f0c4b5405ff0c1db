from itertools import product

import pytest

from sandberth.core.quantity import cpu_millicores, whole_bytes
from sandberth.core.resources import Resources
from sandberth.lab.cluster.kind.configuration import system_reserved
from tests.support.doctor import a_node, findings

HOST = Resources(8000, 12 * 2**30)


def warnings_about(workers, host=HOST, provider="kind", cpu="0", memory="0"):
    """`cpu` and `memory` are what each kubelet reserves."""
    capacity = {"cpu": f"{host.cpu_millicores}m", "memory": str(host.memory_bytes)}
    allocatable = {
        "cpu": f"{host.cpu_millicores - cpu_millicores(cpu)}m",
        "memory": str(host.memory_bytes - whole_bytes(memory)),
    }
    status = {"capacity": capacity, "allocatable": allocatable}
    nodes = [
        a_node(str(number)) | {"spec": {"providerID": f"{provider}://docker/mine/{number}"}, "status": status}
        for number in range(workers + 1)
    ]
    nodes[0]["spec"]["taints"] = [{"key": "node-role.kubernetes.io/control-plane", "effect": "NoSchedule"}]
    return [each for each in findings(nodes=nodes) if each.check == "kind"]


@pytest.mark.parametrize(
    ("reserved", "excess"),
    [({}, "(16 CPUs of 8, 24Gi of 12Gi)"), ({"memory": "6Gi"}, "(16 CPUs of 8)"), ({"cpu": "4"}, "(24Gi of 12Gi)")],
)
def test_workers_that_offer_more_than_their_host_are_told_what_to_reserve(reserved, excess):
    (found,) = warnings_about(2, **reserved)

    assert excess in found.message
    assert "systemReserved: {cpu: 4000m, memory: 8192Mi}" in found.fix


def test_single_worker_and_other_providers_get_no_warning():
    assert warnings_about(1) == warnings_about(2, provider="aws") == []


def test_cluster_of_make_kind_gets_no_warning_on_any_host():
    for workers, host in product((0, 1, 2, 3, 9), (HOST, Resources(2000, 3_900_000_000))):
        assert warnings_about(workers, host, **system_reserved(workers, host)) == []
