"""Follows the advice of docs/security.md for a tenant's namespace, and checks with dry runs what it then admits."""

import json
import subprocess
from pathlib import Path

import pytest

from tests.integration.support.harness import wait_for
from tests.support import documents

pytestmark = [pytest.mark.integration, pytest.mark.versions]

PAGE = Path(__file__).parents[3] / "docs/security.md"
CONTAINER = {"name": "main", "image": "busybox"}


@pytest.fixture
def error_of(cluster, namespace):
    def run(command, body=None):
        argv = [cluster.kubectl, "--kubeconfig", cluster.kubeconfig, "--namespace", namespace, *command.split()]
        return subprocess.run(
            argv, input=json.dumps(body), capture_output=True, text=True, timeout=60, check=False
        ).stderr

    return run


def rejection(error_of, **spec):
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "pod"}, "spec": {"containers": [CONTAINER], **spec}}
    return error_of("create --dry-run=server -f -", pod)


def test_pod_security_label_rejects_a_capability_that_takes_over_the_node(error_of, namespace):
    command = documents.commands(PAGE, "Allow host features")[-1]
    container = CONTAINER | {"securityContext": {"capabilities": {"add": ["SYS_MODULE"]}}}

    assert error_of(command.removeprefix("kubectl").replace("TENANT", namespace)) == ""

    wait_for(lambda: "violates PodSecurity" in rejection(error_of, containers=[container]), 60, "the Pod is rejected")
