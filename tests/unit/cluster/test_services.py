import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from sandberth.cluster import processes, services
from sandberth.cluster.assets import LOCAL_OVERLAY, assets_directory
from sandberth.cluster.errors import ClusterError, ProgramFailedError
from sandberth.cluster.local import LocalCluster
from sandberth.cluster.state import ClusterOptions, ClusterState, Service


@pytest.fixture
def bed(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> LocalCluster:
    """Return a local cluster that has a state file but no running processes."""
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path))
    bed = LocalCluster("default")
    (bed.directory / "logs").mkdir(parents=True)
    ClusterState(ClusterOptions(), "/programs").write(bed.directory / "state.json")
    return bed


@pytest.fixture
def sleeper(tmp_path: Path) -> Iterator[processes.Process]:
    process = processes.start(["/bin/sleep", "60"], tmp_path / "sleep.log", {})
    yield process
    processes.kill(process)


def remember(bed: LocalCluster, name: str, process: processes.Process, port: int = 21_000) -> None:
    state = ClusterState(ClusterOptions(), "/programs", services={name: Service(process, port, ["--usage", "none"])})
    state.write(bed.directory / "state.json")


def test_assets_directory_of_a_checkout_contains_the_local_kustomize_overlay() -> None:
    assert (assets_directory() / LOCAL_OVERLAY / "kustomization.yaml").is_file()


def test_assets_directory_skips_a_folder_that_lacks_crds_or_manifests(tmp_path: Path) -> None:
    half, whole = tmp_path / "half", tmp_path / "whole"
    for folder in (half / "crds", whole / "crds", whole / "manifests"):
        folder.mkdir(parents=True)

    assert assets_directory((tmp_path / "none", half, whole)) == whole
    with pytest.raises(ClusterError, match="crds and manifests are in none of"):
        assets_directory((half,))


def test_cluster_state_file_preserves_services_and_their_ports(bed: LocalCluster, sleeper: processes.Process) -> None:
    remember(bed, services.REPORTER, sleeper)

    state = ClusterState.read(bed.directory / "state.json")

    assert state is not None
    assert state.services == {"reporter": Service(sleeper, 21_000, ["--usage", "none"])}
    assert state.used_ports == {21_000}


def test_cluster_state_file_without_a_services_field_is_readable(bed: LocalCluster) -> None:
    path = bed.directory / "state.json"
    stored = json.loads(path.read_text())
    del stored["services"]
    path.write_text(json.dumps(stored))

    state = ClusterState.read(path)

    assert state is not None
    assert state.services == {}


def test_a_dead_service_is_shown_as_stopped_and_makes_the_cluster_degraded(
    bed: LocalCluster, sleeper: processes.Process
) -> None:
    remember(bed, services.OPERATOR, sleeper)
    processes.kill(sleeper)

    status = bed.status()

    (program,) = [each for each in status["programs"] if each["name"] == "operator"]
    assert (program["running"], program["pid"]) == (False, None)
    assert status["state"] == "degraded"
    assert services.running(bed) == set()


def test_cluster_reports_the_dashboard_url_only_while_the_operator_runs(
    bed: LocalCluster, sleeper: processes.Process
) -> None:
    service = Service(sleeper, 21_000, [], page_port=21_001)
    state = ClusterState(ClusterOptions(), "/programs", services={services.OPERATOR: service})
    state.write(bed.directory / "state.json")

    assert bed.status()["page"] == services.page_url(bed) == "http://127.0.0.1:21001/"
    stored = ClusterState.read(bed.directory / "state.json")
    assert stored is not None
    assert stored.used_ports == {21_000, 21_001}
    processes.kill(sleeper)
    assert bed.status()["page"] is None
    with pytest.raises(ProgramFailedError, match="operator is not running"):
        services.page_url(bed)


def test_dashboard_url_error_asks_for_a_restart_if_an_older_version_started_the_operator(
    bed: LocalCluster, sleeper: processes.Process
) -> None:
    remember(bed, services.OPERATOR, sleeper)

    with pytest.raises(ClusterError, match="started by an older version; take the cluster down and up"):
        services.page_url(bed)


def test_cluster_down_stops_the_services_and_removes_the_cluster_folder(
    bed: LocalCluster, sleeper: processes.Process
) -> None:
    remember(bed, services.OPERATOR, sleeper)

    bed.down()

    assert not processes.is_running(sleeper)
    assert not bed.directory.exists()


def test_report_now_fails_if_the_reporter_is_missing_or_stopped(bed: LocalCluster, sleeper: processes.Process) -> None:
    with pytest.raises(ClusterError, match="cluster default has no reporter; start it with: sandberth cluster up"):
        services.report_now(bed)

    remember(bed, services.REPORTER, sleeper)
    processes.kill(sleeper)
    with pytest.raises(ProgramFailedError, match="reporter is not running"):
        services.report_now(bed)


def test_reading_metrics_fails_if_the_operator_does_not_respond(bed: LocalCluster, sleeper: processes.Process) -> None:
    remember(bed, services.OPERATOR, sleeper, port=1)  # Nothing listens on this port.

    with pytest.raises(ProgramFailedError, match="operator does not respond"):
        services.metrics(bed)


def test_safe_path_flag_keeps_a_file_in_the_working_directory_from_shadowing_sandberth(tmp_path: Path) -> None:
    """Services start with `python -P`, because Python otherwise imports from the working directory first."""
    (tmp_path / "sandberth.py").write_text("raise SystemExit('the wrong one')")
    environment = {"PATH": os.defpath}
    if "PYTHONPATH" in os.environ:
        environment["PYTHONPATH"] = os.environ["PYTHONPATH"]

    answer = subprocess.run(
        [sys.executable, "-P", "-m", "sandberth", "--version"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )

    assert answer.stdout.startswith("sandberth ")
