"""The Python package, installed outside the checkout, starts a cluster and places a Sandbox."""

import os
import subprocess
import sys

import pytest

from sandberth.cluster.local import LocalCluster
from tests.integration.conftest import ROOT

pytestmark = pytest.mark.integration

JOB = """
import sys, sandberth
assert sandberth.__file__.startswith(sys.argv[1]), sandberth.__file__
import sandberth.kube.launcher
assert all(sandberth.kube.launcher.configmap("default")["binaryData"].values())
with sandberth.Client(kubeconfig=sys.argv[2]) as client, client.sandbox(image="busybox", cpu=1, memory="1Gi") as box:
    print(box.status.placement.view)
"""


def python(*arguments, **options):
    done = subprocess.run(
        [sys.executable, *map(str, arguments)], capture_output=True, text=True, check=False, **options
    )
    assert done.returncode == 0, done.stderr
    return done.stdout


@pytest.mark.parametrize(
    "source", ["sdist", pytest.param("wheel", marks=pytest.mark.soak), pytest.param("git", marks=pytest.mark.soak)]
)
def test_an_installed_package_does_the_main_job(source, tmp_path):
    package, site = f"git+{ROOT.as_uri()}", tmp_path / "site"
    if source != "git":
        python("-m", "hatchling", "build", "--target", source, "--directory", tmp_path / "dist", cwd=ROOT)
        (package,) = (tmp_path / "dist").iterdir()
    python("-m", "pip", "install", "--no-deps", "--no-index", "--no-build-isolation", "--target", site, package)
    outside = {"cwd": tmp_path, "env": os.environ | {"PYTHONPATH": str(site)}}
    cluster = LocalCluster(f"package-{os.getpid()}")

    try:
        python("-m", "sandberth", "cluster", "up", "--name", cluster.name, "--nodes", "1", **outside)
        assert python("-c", JOB, site, cluster.kubeconfig, **outside) == "optimistic\n"
    finally:
        cluster.down()
