"""`sandberth dashboard` with real Pods: enabling the dashboard, forwarding its port, and following a new leader."""

import json
import os
import subprocess
import sys
import urllib.error
import urllib.request
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from sandberth.kube import names
from tests.kind.bed import KindBed
from tests.kind.installation import OPERATOR, pods_of, roll_out

DEPLOYMENT = f"deployment/{OPERATOR}"
WHERE = ("--namespace", names.NAMESPACE)


@contextmanager
def dashboard(bed: KindBed, folder: Path) -> Iterator["subprocess.Popen[str]"]:
    """Run `sandberth dashboard` with the test cluster's kubectl on PATH."""
    log = (folder / "dashboard.log").open("w")
    path = f"{bed.cluster.kubectl.parent}:{os.environ['PATH']}"
    argv = [sys.executable, "-u", "-m", "sandberth", "dashboard", "--no-open", "--name", bed.cluster.name]
    process = subprocess.Popen(argv, env={**os.environ, "PATH": path}, stdout=subprocess.PIPE, stderr=log, text=True)
    try:
        yield process
    finally:
        process.terminate()
        process.wait(30)
        log.close()


@pytest.fixture
def page(bed: KindBed) -> Iterator[None]:
    """Enable the operator's dashboard as `sandberth dashboard` suggests, and disable it afterwards."""
    bed.kubectl("set", "env", *WHERE, DEPLOYMENT, "SANDBERTH_DASHBOARD_PORT=8090")
    roll_out(bed, DEPLOYMENT)
    yield
    bed.kubectl("set", "env", *WHERE, DEPLOYMENT, "SANDBERTH_DASHBOARD_PORT-")
    roll_out(bed, DEPLOYMENT)


def leader(bed: KindBed) -> str:
    """Return the Pod that holds the Lease, or "" if there is none or it is being deleted."""
    holder = bed.kubectl("get", "lease", OPERATOR, *WHERE, "--output=jsonpath={.spec.holderIdentity}").stdout
    name = holder.rpartition("_")[0]
    return name if name in {pod["metadata"]["name"] for pod in pods_of(bed, OPERATOR)} else ""


def role_at(url: str) -> str:
    """Return the role that the process serving the dashboard reports, or "" if none responds."""
    try:
        with urllib.request.urlopen(f"{url}events", timeout=5) as answer:
            return str(json.loads(answer.readline().removeprefix(b"data: "))["process"]["role"])
    except (OSError, ValueError):
        return ""


def test_dashboard_command_explains_how_to_enable_a_disabled_dashboard(bed: KindBed, tmp_path: Path) -> None:
    bed.wait(lambda: leader(bed), "a leader")

    with dashboard(bed, tmp_path) as process:
        assert process.wait(60) == 1

    assert (
        "set env deployment/sandberth-operator SANDBERTH_DASHBOARD_PORT=8090"
        in (tmp_path / "dashboard.log").read_text()
    )


@pytest.mark.alone
@pytest.mark.usefixtures("page")
def test_dashboard_command_forwards_to_the_leader_and_follows_a_leader_change(bed: KindBed, tmp_path: Path) -> None:
    first = bed.wait(lambda: leader(bed), "a leader")
    with dashboard(bed, tmp_path) as process:
        assert process.stdout is not None
        url = process.stdout.readline().split()[-1]
        assert f"Pod {first};" in process.stdout.readline()
        bed.wait(lambda: role_at(url) == "leading", "the page of the leader")

        bed.kubectl("delete", "pod", *WHERE, first)

        assert "Now forwarding to Pod" in process.stdout.readline()
        bed.wait(lambda: role_at(url) == "leading", "the page of the next leader, at the same address")
        assert leader(bed) != first
