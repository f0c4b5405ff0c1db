"""Tests the user IDs and service account tokens inside containers, on real kubelets."""

import subprocess
import sys

import pytest

from sandberth.kube import names
from tests.kind.driver import IMAGE, a_sandbox
from tests.kind.installation import OPERATOR, REPORTER, pods_of
from tests.kind.resources import condition_of

ROOT_IMAGE = "sandberth-test:root"
LIKE_APT = """
import os
os.mkdir("/x"); os.chown("/x", 42, 42); os.chmod("/x", 0); os.mkdir("/x/y")
os.setgroups([]); os.setgid(42); os.setuid(42)
"""
TOKEN_SECONDS = """
import base64, json
token = open("/var/run/secrets/kubernetes.io/serviceaccount/token").read()
claims = json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))
print(claims["exp"] - claims["iat"])
"""


def test_root_image_runs_as_root_by_default_and_as_non_root_in_a_restricted_namespace(cluster, namespace, tmp_path):
    (tmp_path / "Dockerfile").write_text(f"FROM {IMAGE}\nUSER 0\n")
    cluster.docker.run("build", "--tag", ROOT_IMAGE, str(tmp_path))
    subprocess.run(
        [sys.executable, "-m", "sandberth", "cluster", "load", ROOT_IMAGE, "--name", cluster.kind.name], check=True
    )

    cluster.apply(a_sandbox("root", cpu="500m", image=ROOT_IMAGE, command=("python3", "-c", LIKE_APT)), namespace)
    cluster.wait_for_phase("root", names.Phase.SUCCEEDED, namespace, 90)

    cluster.kubectl("label", "--overwrite", "namespace", namespace, "pod-security.kubernetes.io/enforce=restricted")
    cluster.apply(a_sandbox("strict", image=ROOT_IMAGE, command=("sh", "-c", "test `id -u` = 65532")), namespace)
    done = cluster.wait_for_phase("strict", names.Phase.SUCCEEDED, namespace, 90)
    assert "runs as non-root" in condition_of(done, "Placed")["message"]


@pytest.mark.parametrize("program", [OPERATOR, REPORTER])
def test_service_account_tokens_of_operator_and_reporter_last_one_hour(cluster, program):
    pod = pods_of(cluster, program)[0]["metadata"]["name"]

    assert (
        cluster.kubectl("exec", "--namespace", names.NAMESPACE, pod, "--", "python3", "-c", TOKEN_SECONDS).stdout
        == "3600\n"
    )
