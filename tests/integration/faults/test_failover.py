"""Leader failover: the standby takes over when the leader is stopped, killed, frozen or disconnected.

`pytest -rP` prints the takeover times. The limits here are generous, to allow for a busy machine.
"""

import random
import signal
import time
from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path
from threading import Thread

import pytest

from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.support.bursts import apply_burst
from tests.integration.support.harness import AuditLog, Object, Objects, OperatorProgram, operator_program, wait_for
from tests.integration.support.node_group import node_group_in
from tests.integration.support.relay import relayed
from tests.integration.support.sandboxes import Sandboxes, attempt_of, wait_until_views_match_pods

pytestmark = pytest.mark.integration

# The Lease is long enough that a stall on a busy machine does not make the leader exit.
# A leader exits if it cannot renew its Lease for 80 % of this time.
LEASE_SECONDS = 10
LONG_LEASE_SECONDS = 60  # This Lease is so long that a quick takeover proves that the leader released it.
# A burst can stall the API server for seconds, so tests with a burst need a longer Lease to keep their leader.
BURST_LEASE_SECONDS = 15
BURST = 100
ONE_POD = {"hard": {"pods": "1"}}
BUSY_SECONDS = 20.0  # BUSY_SECONDS is added to each time limit to allow for a busy machine.


in_a_burst = pytest.mark.parametrize("replicas", [BURST_LEASE_SECONDS], indirect=True, ids=["15s"])


class Replicas:
    """Two operator replicas that take part in the same leader election."""

    def __init__(self, cluster: LocalCluster, folder: Path, objects: Objects, lease_seconds: int) -> None:
        self.objects = objects
        self.lease_seconds = lease_seconds
        self.programs: list[OperatorProgram] = []
        for name in ("a", "b"):
            (folder / name).mkdir()
            self.programs.append(operator_program(cluster, folder / name, lease_duration=f"{lease_seconds}s"))

    def start(self) -> None:
        for program in self.programs:
            program.start()
        for program in self.programs:
            program.wait_ready()
        self.leader()

    def leader(self, seconds: float = 30) -> OperatorProgram:
        """Wait until one replica leads and has started placing, and return it."""
        return wait_for(lambda: [p for p in self.programs if is_leading(p)], seconds, "a leader")[0]

    def other(self, program: OperatorProgram) -> OperatorProgram:
        return next(other for other in self.programs if other is not program)

    def revive(self, but: OperatorProgram | None = None) -> None:
        """Restart the replicas that have exited, as a kubelet would."""
        for program in self.programs:
            if program is not but and program.process is not None and program.process.poll() is not None:
                program.start()

    def all_run(self, sandboxes: Sandboxes, count: int) -> None:
        def run() -> bool:
            self.revive()
            return sandboxes.phases() == {"Running": count}

        wait_for(run, 90, f"all {count} run")

    def lease(self) -> Object:
        lease = self.objects.get("Lease", names.OPERATOR_LEASE, names.NAMESPACE)
        assert lease is not None
        spec: Object = lease["spec"]
        return spec

    def end(self) -> None:
        for program in self.programs:
            program.kill()
        self.objects.delete("Lease", names.OPERATOR_LEASE, names.NAMESPACE)


def is_leading(program: OperatorProgram) -> bool:
    """Return whether an operator process is running, is the leader, and has started placing Sandboxes."""
    if program.process is None or program.process.poll() is not None:
        return False
    log = program.log.read_text()[program.started_at :]
    try:
        return "Reconciling." in log and "sandberth_leader 1.0" in program.metrics()
    except OSError:
        return False


@pytest.fixture
def replicas(
    request: pytest.FixtureRequest, cluster: LocalCluster, no_operator: None, objects: Objects, tmp_path: Path
) -> Iterator[Replicas]:
    """Two ready replicas, one of which leads. The shared operator ignores the Lease, so it is stopped meanwhile."""
    pair = Replicas(cluster, tmp_path, objects, getattr(request, "param", LEASE_SECONDS))
    try:
        pair.start()
        yield pair
    finally:
        pair.end()


@pytest.fixture
def sandboxes(objects: Objects, operator: OperatorProgram, namespace: str) -> Sandboxes:
    return Sandboxes(objects, namespace)


def takeover_seconds(
    replicas: Replicas, sandboxes: Sandboxes, leader: OperatorProgram, what: str, began: float
) -> float:
    """Return the seconds from `began` until the new leader has placed a Sandbox created during the takeover."""
    sandboxes.apply("after")
    standby = replicas.other(leader)
    wait_for(lambda: sandboxes.status("after").get("nodeName"), 60, "placed by the other")
    seconds = time.monotonic() - began
    wait_for(lambda: is_leading(standby), what="the other is at work")
    print(f"takeover after {what}: {seconds:.2f} s (lease {replicas.lease_seconds} s)")
    return seconds


def test_standby_is_ready_and_exports_the_leaders_counts_but_places_nothing(
    replicas: Replicas, sandboxes: Sandboxes
) -> None:
    leader = replicas.leader()
    standby = replicas.other(leader)
    assert standby.probe("readyz") == 200
    assert standby.probe("livez") == 200
    assert "sandberth_leader 0.0" in standby.metrics()
    assert replicas.lease()["leaseDurationSeconds"] == LEASE_SECONDS
    assert replicas.lease()["holderIdentity"]

    sandboxes.apply()
    sandboxes.has_phase("Running")

    def cluster_metrics(program: OperatorProgram) -> list[str]:
        wanted = ("sandberth_sandboxes{", "sandberth_nodes{", "sandberth_node_sandboxes{")
        return sorted(line for line in program.metrics().splitlines() if line.startswith(wanted))

    def metrics_agree() -> bool:
        lines = cluster_metrics(standby)
        return lines == cluster_metrics(leader) and 'sandberth_sandboxes{phase="Running"} 0.0' not in lines

    wait_for(metrics_agree, what="both replicas export equal metrics that count the running Sandbox")
    placed = [line for line in standby.metrics().splitlines() if line.startswith("sandberth_placements_total{")]
    assert placed
    assert all(line.endswith(" 0.0") for line in placed)


@pytest.mark.smoke
@pytest.mark.parametrize("replicas", [LONG_LEASE_SECONDS], indirect=True, ids=["60s"])
def test_leader_releases_the_lease_on_sigterm_and_the_standby_takes_over_quickly(
    replicas: Replicas, sandboxes: Sandboxes
) -> None:
    for _ in range(3):
        leader = replicas.leader(LONG_LEASE_SECONDS + BUSY_SECONDS)
        began = time.monotonic()
        assert leader.stop() == 0
        if leader.has_logged("The Lease is released."):
            break
        leader.start()  # Releasing the Lease can time out on a busy machine, so restart the replica and try again.

    assert takeover_seconds(replicas, sandboxes, leader, "SIGTERM", began) < 3 + BUSY_SECONDS < LONG_LEASE_SECONDS / 2


def test_standby_takes_over_from_a_killed_leader_when_the_lease_expires(
    replicas: Replicas, sandboxes: Sandboxes
) -> None:
    leader = replicas.leader()
    began = time.monotonic()

    leader.kill()

    seconds = takeover_seconds(replicas, sandboxes, leader, "SIGKILL", began)
    assert LEASE_SECONDS / 2 < seconds < LEASE_SECONDS + 5 + BUSY_SECONDS


@pytest.mark.parametrize("limit", ["node", "quota"])
def test_waiting_sandboxes_keep_their_order_under_a_new_leader(
    replicas: Replicas, cluster: LocalCluster, objects: Objects, sandboxes: Sandboxes, limit: str
) -> None:
    leader = replicas.leader()
    namespace = sandboxes.namespace
    order = [f"box-{number}" for number in range(5, 0, -1)]  # A list has the youngest first.
    with node_group_in(cluster, objects, namespace, replicas.other(leader)) as node_group:
        node_group.add_node(memory="1Gi" if limit == "node" else "16Gi")
        if limit == "quota":
            metadata = {"name": "one", "namespace": namespace}
            objects.create({"apiVersion": "v1", "kind": "ResourceQuota", "metadata": metadata, "spec": ONE_POD})
            wait_for(lambda: objects.get("ResourceQuota", "one", namespace).get("status"), what="the quota counts")
        node_group.apply(order[0])
        node_group.running(order[0])
        for name in order[1:]:
            node_group.apply(name)
        wait_for(lambda: node_group.phases() == {"Running": 1, "Pending": 4}, what="the others wait")

        leader.stop()

        for running, following in pairwise(order):
            node_group.delete(running)
            node_group.running(following, seconds=LEASE_SECONDS + BUSY_SECONDS)


def test_leader_cut_off_from_the_api_server_exits_before_the_standby_takes_over(
    cluster: LocalCluster, replicas: Replicas, sandboxes: Sandboxes, audit: AuditLog
) -> None:
    replicas.end()
    relay = relayed(replicas.programs[0].log.with_name("operator.kubeconfig"))
    replicas.programs[0].restart()
    wait_for(lambda: is_leading(replicas.programs[0]), 30, "it leads")
    replicas.programs[1].restart()
    leader, standby = replicas.programs
    began = time.monotonic()

    relay.cut()
    sandboxes.apply("meanwhile")

    wait_for(lambda: is_leading(standby), 60, "the other leads")
    assert leader.process is not None
    assert leader.process.poll() == 1, "the leader had left when the other began"
    seconds = takeover_seconds(replicas, sandboxes, leader, "a cut network", began)
    assert seconds < LEASE_SECONDS + 5 + BUSY_SECONDS
    sandboxes.all_run(2)
    relay.close()


@pytest.mark.soak
@in_a_burst
def test_leader_frozen_past_its_lease_exits_without_writing_when_resumed(
    replicas: Replicas, sandboxes: Sandboxes, audit: AuditLog, objects: Objects
) -> None:
    leader = replicas.leader()
    assert leader.process is not None
    burst = Thread(target=apply_burst, args=(sandboxes, BURST))
    burst.start()
    wait_for(lambda: sandboxes.phases()["Running"] >= 10, 60, "the burst is under way")

    leader.process.send_signal(signal.SIGSTOP)
    wait_for(lambda: is_leading(replicas.other(leader)), 60, "the other leads")
    position = audit.position()
    leader.process.send_signal(signal.SIGCONT)

    assert leader.process.wait(30) == 1
    burst.join()
    sandboxes.apply("later")

    def is_placed() -> bool:
        replicas.revive(but=leader)
        return bool(sandboxes.status("later").get("nodeName"))

    wait_for(is_placed, 60, "the other works")
    assert {write.credential for write in audit.writes(position)} == {replicas.other(leader).credential}
    replicas.all_run(sandboxes, BURST + 1)
    assert sandboxes.one_pod_each()
    assert {attempt_of(pod) for pod in objects.list("Pod", sandboxes.namespace)} == {1}
    wait_until_views_match_pods(objects)


@pytest.mark.soak
@in_a_burst
def test_replicas_killed_repeatedly_during_a_burst_create_one_pod_per_sandbox(
    replicas: Replicas, sandboxes: Sandboxes, objects: Objects
) -> None:
    rng = random.Random(5)
    burst = Thread(target=apply_burst, args=(sandboxes, BURST))
    burst.start()

    for round_number in range(6):
        time.sleep(rng.uniform(0.05, 1.0))  # The sleep only randomises the moment at which the operator is killed.
        victims = replicas.programs if round_number % 3 == 2 else [rng.choice(replicas.programs)]
        for victim in victims:
            victim.kill()
        for victim in victims:
            victim.start()
    burst.join()

    replicas.all_run(sandboxes, BURST)
    assert sandboxes.one_pod_each()
    assert [attempt_of(pod) for pod in objects.list("Pod", sandboxes.namespace)] == [1] * BURST
    wait_until_views_match_pods(objects)
