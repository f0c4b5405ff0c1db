"""Tests the privileges of a Sandbox's container by inspecting them from inside it."""

import json
from collections.abc import Iterator

import pytest
import yaml

from sandberth.kube import names
from tests.kind.driver import IMAGE, ClusterDriver, a_sandbox
from tests.kind.resources import a_container, a_templated_sandbox

INSPECT_PRIVILEGES = """
import ctypes, json, pathlib
status = dict(line.split(":\\t", 1) for line in pathlib.Path("/proc/1/status").read_text().splitlines())
libc = ctypes.CDLL(None, use_errno=True)
NEW_USER_NAMESPACE = 0x10000000
print(json.dumps({
    "uid": int(status["Uid"].split()[0]),
    "capabilities": [int(status[key], 16) for key in ("CapInh", "CapPrm", "CapEff", "CapBnd", "CapAmb")],
    "no_new_privileges": status["NoNewPrivs"].strip(),
    "seccomp": status["Seccomp"].strip(),
    "secrets": pathlib.Path("/var/run/secrets").exists(),
    "may_unshare": libc.unshare(NEW_USER_NAMESPACE) == 0,
}))
"""
NOTHING = {
    "uid": 65532,
    "capabilities": [0, 0, 0, 0, 0],
    "no_new_privileges": "1",
    "seccomp": "2",  # Seccomp mode 2 means that a filter is active.
    "secrets": False,
    "may_unshare": False,
}


@pytest.mark.parametrize(("fields", "bounding_set"), [({}, 0b100_1110_1011), ({"runAs": "NonRoot"}, 0)])
def test_default_sandbox_has_no_service_account_token_extra_capabilities_or_privilege_escalation(
    cluster, namespace, fields, bounding_set
):
    cluster.apply(a_sandbox(**fields), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    found = json.loads(cluster.exec("box", "python3", "-c", INSPECT_PRIVILEGES, namespace=namespace))
    # The image's user is not root, so every capability set except the bounding set is empty.
    assert found == NOTHING | {"capabilities": [0, 0, 0, bounding_set, 0]}


def test_pod_template_without_a_security_context_gets_restricted_defaults(
    cluster: ClusterDriver, namespace: str
) -> None:
    cluster.apply(a_templated_sandbox("box", a_container()), namespace)
    cluster.wait_for_phase("box", namespace=namespace)

    assert json.loads(cluster.exec("box", "python3", "-c", INSPECT_PRIVILEGES, namespace=namespace)) == NOTHING


@pytest.fixture
def allowed_host_pid(cluster: ClusterDriver) -> Iterator[None]:
    """Allow hostPID in Sandbox templates, as an administrator would."""
    cluster.kubectl(
        "annotate", "namespace", names.NAMESPACE, "--overwrite", f"{names.HOST_FEATURES_ANNOTATION}=hostPID"
    )
    yield
    cluster.kubectl("annotate", "namespace", names.NAMESPACE, f"{names.HOST_FEATURES_ANNOTATION}-")


def test_sandbox_with_host_pid_is_rejected_unless_the_administrator_allows_it(
    cluster: ClusterDriver, namespace: str, request: pytest.FixtureRequest
) -> None:
    text = yaml.safe_dump(a_templated_sandbox("box", fields={"hostPID": True}))
    arguments = ("apply", "--namespace", namespace, "--filename=-")

    assert "hostPID is not allowed in a Sandbox" in cluster.kubectl(*arguments, text=text, check=False).stderr
    request.getfixturevalue("allowed_host_pid")
    cluster.wait(lambda: cluster.kubectl(*arguments, text=text, check=False).returncode == 0, "hostPID is allowed", 60)

    cluster.wait_for_phase("box", namespace=namespace)
    assert "kubelet" in cluster.exec("box", "sh", "-c", "cat /proc/[0-9]*/comm", namespace=namespace, check=False)


def test_sandbox_with_run_as_set_to_alwaysroot_has_the_usual_root_privileges(client):
    script = """
        id -u; id -g
        setpriv --reuid=65534 --regid=65534 --clear-groups id -u
        su -s /bin/sh -c 'id -u' nobody
        runuser -u nobody -- id -u
        python3 -c '
import socket, subprocess
socket.create_server(("", 80))
other = subprocess.Popen(["sleep", "99"], user=65534)
other.kill()
print(other.wait())'
    """
    with client.open(IMAGE, cpu="250m", memory="64m", run_as="AlwaysRoot") as sandbox:
        result = sandbox.exec(["sh", "-ec", script], check=True)

    assert result.stdout.split() == ["0", "0", "65534", "65534", "65534", "-9"]
