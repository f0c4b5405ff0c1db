"""Tests `sandberth dashboard` with real Pods: enabling it, forwarding its port, and following a new leader."""

import json
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver
from tests.kind.installation import OPERATOR, pods_of, roll_out

DEPLOYMENT = f"deployment/{OPERATOR}"
WHERE = ("--namespace", names.NAMESPACE)


@contextmanager
def dashboard(cluster: ClusterDriver, folder: Path) -> Iterator[subprocess.Popen[str]]:
    """Run `sandberth dashboard` against the test cluster."""
    log = (folder / "dashboard.log").open("w")
    argv = [sys.executable, "-u", "-m", "sandberth", "dashboard", "--no-open", "--name", cluster.kind.name]
    process = subprocess.Popen(argv, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(30)
        log.close()


@pytest.fixture
def page(cluster: ClusterDriver) -> Iterator[None]:
    """Enable the operator's dashboard as `sandberth dashboard` suggests, and disable it afterwards."""
    cluster.kubectl("set", "env", *WHERE, DEPLOYMENT, "SANDBERTH_DASHBOARD_PORT=8090")
    roll_out(cluster, DEPLOYMENT)
    yield
    cluster.kubectl("set", "env", *WHERE, DEPLOYMENT, "SANDBERTH_DASHBOARD_PORT-")
    roll_out(cluster, DEPLOYMENT)


def leader(cluster: ClusterDriver) -> str:
    """Return the operator Pod that holds the leader Lease, or "" if there is none or it is being deleted."""
    holder = cluster.kubectl("get", "lease", OPERATOR, *WHERE, "--output=jsonpath={.spec.holderIdentity}").stdout
    name = holder.rpartition("_")[0]
    return name if name in {pod["metadata"]["name"] for pod in pods_of(cluster, OPERATOR)} else ""


def role_at(url: str) -> str:
    """Return the leader election role that the dashboard at this URL shows, or "" if it does not respond."""
    try:
        with urllib.request.urlopen(f"{url}events", timeout=5) as answer:
            return str(json.loads(answer.readline().removeprefix(b"data: "))["process"]["role"])
    except OSError, ValueError:
        return ""


def test_dashboard_command_explains_how_to_enable_a_disabled_dashboard(cluster: ClusterDriver, tmp_path: Path) -> None:
    cluster.wait(lambda: leader(cluster), "a leader")

    with dashboard(cluster, tmp_path) as process:
        assert process.wait(60) == 1

    assert (
        "set env deployment/sandberth-operator SANDBERTH_DASHBOARD_PORT=8090"
        in (tmp_path / "dashboard.log").read_text()
    )


@pytest.mark.alone
@pytest.mark.usefixtures("page")
def test_dashboard_command_forwards_to_the_leader_and_follows_a_leader_change(
    cluster: ClusterDriver, tmp_path: Path
) -> None:
    first = cluster.wait(lambda: leader(cluster), "a leader")
    with dashboard(cluster, tmp_path) as process:
        assert process.stdout is not None
        url = process.stdout.readline().split()[-1]
        assert f"Pod {first};" in process.stdout.readline()
        cluster.wait(lambda: role_at(url) == "leading", "the page of the leader")

        cluster.kubectl("delete", "pod", *WHERE, first)

        assert "Now forwarding to Pod" in process.stdout.readline()
        cluster.wait(lambda: role_at(url) == "leading", "the page of the next leader, at the same address")
        assert leader(cluster) != first
