"""Tests which Pod `sandberth dashboard` forwards to and which errors it prints, using a fake kubectl."""

import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from tests.unit.kube.test_operatorpod import a_lease, an_operator_pod

ON = ["operator", "--dashboard-port=8090"]
SCRIPT = """#!/bin/sh
case "$*" in
  *" lease "*) cat {folder}/lease.json;;
  *" pods "*)
    if [ -e {folder}/refused ]; then echo 'Error from server (Forbidden): pods is forbidden' >&2; exit 1; fi
    cat {folder}/pods.json;;
  *" port-forward "*)
    echo "$*" >> {folder}/forwards
    echo "Forwarding from 127.0.0.1:45678 -> 8090"
    exec sleep 600;;
esac
"""


class Cluster:
    """A fake kubectl on PATH, together with the cluster state that it returns."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.bin = folder / "bin"
        self.bin.mkdir()
        kubectl = self.bin / "kubectl"
        kubectl.write_text(SCRIPT.format(folder=folder))
        kubectl.chmod(0o755)
        self.lead("a", args=ON)

    def lead(self, name: str, **container: Any) -> None:
        (self.folder / "pods.json").write_text(json.dumps({"items": [an_operator_pod(name, **container)]}))
        (self.folder / "lease.json").write_text(json.dumps(a_lease(f"{name}_1")))

    @property
    def forwards(self) -> list[str]:
        path = self.folder / "forwards"
        return path.read_text().splitlines() if path.exists() else []

    def start(self, *arguments: str, path: str | None = None) -> "subprocess.Popen[str]":
        environment = {
            **os.environ,
            "PATH": path or f"{self.bin}:{os.defpath}",
            "XDG_CACHE_HOME": str(self.folder / "cache"),
            "KUBECONFIG": str(self.folder / "kubeconfig"),
        }
        argv = [sys.executable, "-m", "sandberth", "dashboard", "--no-open", *arguments]
        return subprocess.Popen(argv, env=environment, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)


@pytest.fixture
def cluster(tmp_path: Path) -> Cluster:
    return Cluster(tmp_path)


def fails(process: "subprocess.Popen[str]") -> str:
    out, error = process.communicate(timeout=120)
    assert (process.returncode, out) == (1, "")
    assert len(error.splitlines()) == 1, error
    return error


def becomes(claim: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 120
    while not claim():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_dashboard_forwards_the_port_of_the_leader_pod_until_interrupted(cluster: Cluster) -> None:
    process = cluster.start("--port", "45678", "--context", "prod", "-n", "berths")
    assert process.stdout is not None
    assert process.stdout.readline() == "The dashboard is at http://127.0.0.1:45678/\n"
    assert "Pod a;" in process.stdout.readline()

    process.send_signal(signal.SIGINT)
    _, error = process.communicate(timeout=120)

    assert (process.returncode, error) == (0, "")
    (forward,) = cluster.forwards
    assert forward == "--context prod --namespace berths port-forward --address 127.0.0.1 pod/a 45678:8090"


def test_dashboard_follows_a_new_leader_pod_on_the_same_local_port(cluster: Cluster) -> None:
    process = cluster.start()
    assert process.stdout is not None
    process.stdout.readline()

    cluster.lead("b", args=ON)
    becomes(lambda: len(cluster.forwards) == 2)
    process.terminate()
    process.communicate(timeout=120)

    assert [forward.split()[-2:] for forward in cluster.forwards] == [["pod/a", ":8090"], ["pod/b", "45678:8090"]]


def test_error_for_a_disabled_dashboard_gives_the_command_to_enable_it(cluster: Cluster) -> None:
    cluster.lead("a")

    error = fails(cluster.start())

    assert "the dashboard is switched off" in error
    command = "kubectl --namespace sandberth-system set env deployment/sandberth-operator SANDBERTH_DASHBOARD_PORT=8090"
    assert command in error


def test_dashboard_fails_with_a_clear_error_if_kubectl_is_missing(cluster: Cluster) -> None:
    assert "kubectl is not on PATH" in fails(cluster.start(path="/nowhere"))


def test_dashboard_shows_the_forbidden_error_of_kubectl(cluster: Cluster) -> None:
    (cluster.folder / "refused").touch()

    assert "pods is forbidden" in fails(cluster.start())


def test_dashboard_error_names_the_namespace_if_no_operator_is_found(cluster: Cluster) -> None:
    (cluster.folder / "pods.json").write_text('{"items": []}')

    error = fails(cluster.start("--namespace", "elsewhere"))

    assert "no operator found in namespace elsewhere" in error
    assert "--name for a local cluster" in error or "--namespace" in error


def test_dashboard_error_for_a_missing_cluster_gives_the_command_to_start_it(cluster: Cluster) -> None:
    assert "sandberth cluster up --name nowhere" in fails(cluster.start("--name", "nowhere"))


def test_scheduler_dashboard_forwards_to_the_pod_that_holds_the_scheduler_lease(cluster: Cluster) -> None:
    kubectl = cluster.bin / "kubectl"
    script = kubectl.read_text().replace('" lease "', '" lease sandberth-scheduler "')
    kubectl.write_text(script.replace('" pods "', '"name=sandberth-scheduler "'))
    pods = [an_operator_pod(name, args=["scores", "--dashboard-port=8091"]) for name in ("b", "a")]
    (cluster.folder / "pods.json").write_text(json.dumps({"items": pods}))

    process = cluster.start("--scheduler")
    assert process.stdout is not None
    process.stdout.readline()
    process.terminate()
    process.communicate(timeout=120)

    assert [forward.split()[-2:] for forward in cluster.forwards] == [["pod/a", ":8091"]]
