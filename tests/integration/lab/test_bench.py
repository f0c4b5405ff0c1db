"""Tests `sandberth bench` on the local cluster, with Sandboxes, plain Pods and Jobs as targets."""

import json
import signal
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from sandberth.kube import names
from sandberth.lab.burst.milestones import STAGES
from sandberth.lab.cluster.local import LocalCluster
from tests.integration.conftest import NODES
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import slow_creates

pytestmark = pytest.mark.integration

COUNT = 20
JOB = """\
apiVersion: batch/v1
kind: Job
spec:
  template:
    metadata: {annotations: {ANNOTATIONS}}
    spec:
      restartPolicy: Never
      containers:
      - {name: main, image: pause, resources: {requests: {cpu: 100m}}}
"""


class Bench:
    """Runs `sandberth bench` as the administrator, in a separate namespace."""

    def __init__(self, cluster: LocalCluster, namespace: str, folder: Path) -> None:
        self.namespace = namespace
        self.folder = folder
        self._common = ["--kubeconfig", str(cluster.kubeconfig), "--namespace", namespace, "--output-dir", str(folder)]

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        command = [sys.executable, "-m", "sandberth", "bench", *self._common, *arguments]
        return subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)

    def run(self, *arguments: str) -> tuple[int, str, str]:
        process = self.start(*arguments)
        try:
            output, errors = process.communicate(timeout=400)
        finally:
            process.kill()
        return process.returncode, output, errors

    @property
    def document(self) -> dict[str, Any]:
        found: dict[str, Any] = json.loads((self.folder / "bench.json").read_text())
        return found

    @property
    def lines(self) -> list[dict[str, Any]]:
        return [json.loads(line) for line in (self.folder / "bench.jsonl").read_text().splitlines()]


@pytest.fixture
def bench(
    cluster: LocalCluster, operator: OperatorProgram, unique_name: str, objects: Objects, tmp_path: Path
) -> Iterator[Bench]:
    yield Bench(cluster, f"bench-{unique_name}", tmp_path)
    left = [each["metadata"]["name"] for each in objects.list("Namespace")]
    for name in left:
        if name.startswith(f"bench-{unique_name}"):
            objects.delete("Namespace", name)


@pytest.fixture
def is_empty(bench: Bench, objects: Objects) -> Callable[[], bool]:
    def check() -> bool:
        found = objects.list("Pod", bench.namespace) + objects.list(names.SANDBOX_KIND, bench.namespace)
        return not found

    return check


def a_job(folder: Path, annotations: str = "") -> str:
    path = folder / "job.yaml"
    path.write_text(JOB.replace("ANNOTATIONS", annotations))
    return str(path)


def test_bench_compares_sandboxes_pods_and_jobs_and_cleans_up_afterwards(
    bench: Bench, objects: Objects, is_empty: Callable[[], bool], tmp_path: Path
) -> None:
    targets = f"sandbox,pod,{a_job(tmp_path)}"

    code, output, errors = bench.run(
        *f"--compare {targets} --count {COUNT} --burst --repeat 2 --singles 3 --ready-when status.ready=1".split()
    )

    assert code == 0, errors
    document = bench.document
    lines = bench.lines
    assert [(run["target"], run["kind"], run["repeat"]) for run in document["runs"]] == [
        ("sandbox", "burst", 0),
        ("pod", "burst", 0),
        ("job", "burst", 0),
        ("job", "burst", 1),
        ("pod", "burst", 1),
        ("sandbox", "burst", 1),
        ("sandbox", "singles", 0),
        ("pod", "singles", 0),
        ("job", "singles", 0),
    ]
    for run in document["runs"]:
        asked = COUNT if run["kind"] == "burst" else 3
        assert (run["asked"], run["created"], run["ran"], run["lost"]) == (asked, asked, asked, 0)
        assert (run["doubled"], run["refused"], run["left"]) == (0, 0, 0)
        assert sum(run["nodes"]["counts"].values()) == asked
        assert run["nodes"]["number"] == NODES
        assert run["latency_seconds"]["created_to_placed"]["n"] == asked
    bursts = document["medians"]["runs"]
    assert set(bursts) == {"sandbox", "pod", "job"}
    for figures in bursts.values():
        assert figures["repeats"] == 2
        assert all(figures["rates"][stage] > 0 for stage in ("created", "placed", "running", "ready"))
        assert figures["nodes"]["cv_allocated"] >= 0
        assert figures["processes"]["kube-apiserver"]["cpu_ms_whole_life"] > 0
        assert figures["processes"]["bench"]["rss_mib"] > 10
    assert len(lines) == 6 * COUNT + 3 * 3
    for line in lines:
        assert all(isinstance(line[stage], float) for stage in STAGES), line
        assert line["submitted"] <= line["created"] <= line["deleted"]
        assert line["pods"] == 1
    assert "created to placed, p99 ms" in output
    assert is_empty()
    wait_for(lambda: objects.get("Namespace", bench.namespace) is None, 60, "the namespace is deleted")


def test_bench_reports_how_many_api_requests_each_sandbox_costs(bench: Bench, operator: OperatorProgram) -> None:
    slow = slow_creates(operator)

    code, _, errors = bench.run("--count", str(COUNT))

    assert code == 0, errors
    by = bench.document["runs"][0]["requests"]["until_ran"]["by"]
    assert by["POST pods"] == 1
    # A Sandbox needs two status writes. Allow an average of 2.2, because late writes from the benchmark's warm-up run
    # may be counted too.
    assert 1 <= by["PUT sandboxes/status"] <= 2.2 + (slow_creates(operator) - slow) / COUNT
    # The kubelet patches each Pod's status once. Terminating Pods of other tests can add a few patches.
    assert by["PATCH pods/status"] == pytest.approx(1, abs=0.2)
    assert "POST sandboxes" not in by  # The benchmark's report does not count the requests that create its Sandboxes.


def test_bench_measures_start_times_under_a_poisson_load_of_short_lived_sandboxes(
    bench: Bench, is_empty: Callable[[], bool]
) -> None:
    code, _, errors = bench.run(
        *f"--count {COUNT} --rate 20 --arrivals poisson --lifetime exp:0.3 --probes 3 --cpu 100m,500m".split()
    )

    assert code == 0, errors
    run, probes = bench.document["runs"]
    assert (run["kind"], run["ran"], run["lost"]) == ("rate", COUNT, 0)
    assert "cv_allocated" not in run["nodes"]
    assert probes["kind"] == "probes"
    assert 1 <= probes["ran"] == probes["asked"] <= 3
    loaded = [line for line in bench.lines if line["kind"] == "rate"]
    dues = [line["due"] for line in loaded]
    assert dues == sorted(dues)
    # uvloop rounds its timers to whole milliseconds, so a Sandbox may be submitted just before it is due.
    assert all(line["submitted"] > line["due"] - 0.002 for line in loaded)
    assert all(line["deleted"] > line["ready"] for line in loaded)
    assert {line["millicores"] for line in loaded} == {100, 500}
    assert is_empty()


def test_bench_fails_and_cleans_up_if_its_pods_are_not_running_by_the_deadline(
    bench: Bench, is_empty: Callable[[], bool], tmp_path: Path
) -> None:
    job = a_job(tmp_path, 'kwok.sandberth.test/pending: "true"')

    code, _, errors = bench.run("--target", job, "--count", "2", "--deadline", "10s")

    assert code == 1
    assert "2 of 2 did not run before the deadline: Pods got nodes but none is Running" in errors
    assert is_empty()


def test_bench_refuses_a_namespace_with_other_pods_and_leaves_them_alone(
    bench: Bench, objects: Objects, namespace: str
) -> None:
    pod = {"name": "theirs", "namespace": namespace}
    spec = {"containers": [{"name": "main", "image": "pause"}], "nodeName": "node-0"}
    objects.create({"apiVersion": "v1", "kind": "Pod", "metadata": pod, "spec": spec})

    code, _, errors = bench.run("--namespace", namespace, "--count", "1")

    assert code == 1
    assert f"namespace {namespace} contains other pods, such as theirs" in errors
    assert objects.get("Pod", "theirs", namespace) is not None
    objects.delete("Pod", "theirs", namespace)


def test_bench_refuses_to_run_if_an_earlier_run_left_objects_unless_given_the_clean_option(
    bench: Bench, objects: Objects, namespace: str
) -> None:
    metadata = {"name": "old", "namespace": namespace, "labels": {"app.kubernetes.io/managed-by": "sandberth-bench"}}
    spec = {"image": "pause", "resources": {"cpu": "100m", "memory": "64Mi"}}
    objects.create({"apiVersion": names.API_VERSION, "kind": "Sandbox", "metadata": metadata, "spec": spec})
    wait_for(lambda: objects.get("Pod", "old", namespace), what="its Pod")

    refused = bench.run("--namespace", namespace, "--count", "1")
    cleaned = bench.run("--namespace", namespace, "--count", "1", "--clean")

    assert refused[0] == 1
    assert "--clean" in refused[2]
    assert cleaned[0] == 0, cleaned[2]
    assert objects.get(names.SANDBOX_KIND, "old", namespace) is None
    # The benchmark did not create the namespace, so it must not delete it.
    assert objects.get("Namespace", namespace) is not None


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_interrupted_bench_deletes_its_objects_and_namespace(
    bench: Bench, objects: Objects, is_empty: Callable[[], bool], number: signal.Signals
) -> None:
    process = bench.start("--count", "200", "--rate", "10")
    try:
        wait_for(lambda: len(objects.list(names.SANDBOX_KIND, bench.namespace)) > 12, 60, "the run is under way")

        process.send_signal(number)
        _, errors = process.communicate(timeout=120)
    finally:
        process.kill()

    assert process.returncode == 130, errors
    assert "interrupted" in errors
    assert "cleaning up" not in errors  # A "cleaning up" error would mean that the benchmark left objects behind.
    wait_for(is_empty, what="Pods whose create was in flight are deleted")
    wait_for(lambda: objects.get("Namespace", bench.namespace) is None, 60, "the namespace is deleted")


def test_bench_names_the_file_and_field_of_a_template_that_the_api_server_rejects(bench: Bench, tmp_path: Path) -> None:
    path = Path(a_job(tmp_path))
    path.write_text(path.read_text().replace("restartPolicy: Never", "restartPolicy: Sometimes"))

    code, _, errors = bench.run("--target", str(path), "--count", "1")

    assert code == 1
    assert "job.yaml" in errors
    assert "spec.template.spec.restartPolicy" in errors
    assert len(errors.splitlines()) == 1


def test_bench_uses_a_sandbox_pool_only_when_it_measures_warm_starts(
    bench: Bench, objects: Objects, is_empty: Callable[[], bool]
) -> None:
    code, output, errors = bench.run("--compare", "warm,sandbox", "--count", "5")

    assert code == 0, errors
    assert [(line["target"], "warm" in line) for line in bench.lines] == [("warm", True)] * 5 + [("sandbox", False)] * 5
    assert 2 <= bench.document["medians"]["runs"]["warm"]["writes_per_claim"] <= 3
    assert "started warm" in output
    assert is_empty()
    assert not objects.list(names.SANDBOXPOOL_KIND, bench.namespace)
