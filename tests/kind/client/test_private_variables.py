"""Tests that `sandberth run --env NAME` shows the value to the program, and to nobody with the role `view`."""

import os
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest
import yaml

from tests.kind.driver import IMAGE
from tests.kind.pools import ready_pod
from tests.support.processes import SANDBERTH

CLIENT_ROLE = Path(__file__).parents[3] / "manifests/examples/teams/base/client.yaml"
MARK = "made-up-token"
TOKEN = f"{MARK} $(X) $$ 'a' \"b\"\nü\n"
PRINTED = TOKEN.encode().hex()  # A viewer may read the log, so the program does not print the value itself.
SCRIPT = """printf %s "$TOKEN" | od -An -tx1 | tr -d ' \\n'; echo; until [ -e /tmp/end ]; do sleep 0.2; done"""
SIZE = ("--cpu=0.1", "--memory=48Mi")


@pytest.fixture
def run(cluster, namespace):
    def run(*options, kubeconfig=cluster.kind.kubeconfig):
        words = [SANDBERTH, "run", "--kubeconfig", kubeconfig, "-n", namespace, "--name=box", "--env=TOKEN", *SIZE]
        words += [*options, "--entrypoint=", IMAGE, "sh", "-c", SCRIPT]
        streams = {"stdin": subprocess.DEVNULL, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        process = stack.enter_context(subprocess.Popen(words, env=os.environ | {"TOKEN": TOKEN}, text=True, **streams))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield run


def seen_by_viewer(cluster, namespace):
    """Return all objects of a namespace that the role `view` may list."""
    viewer = f"{namespace}:viewer"
    binding = ("rolebinding", "viewer", "--clusterrole=view", f"--serviceaccount={viewer}")
    cluster.kubectl("create", *binding, "-n", namespace)
    kinds = cluster.kubectl("api-resources", "--namespaced", "--verbs=list", "--output=name").stdout.split()
    listing = ("get", ",".join(kinds), "-n", namespace, f"--as=system:serviceaccount:{viewer}", "--output=yaml")

    def list_all():
        seen = cluster.kubectl(*listing, check=False).stdout  # It fails for each kind that is forbidden.
        return seen if "kind: Sandbox\n" in seen and "kind: Pod\n" in seen else None

    return cluster.wait(list_all, "the viewer sees a Sandbox and a Pod", namespace=namespace)


def secrets_of(cluster, namespace):
    return cluster.read(f"/api/v1/namespaces/{namespace}/secrets")["items"]


def wait_until_no_secret(cluster, namespace):
    cluster.wait(lambda: not secrets_of(cluster, namespace), "the Secret is gone", 120, namespace)


@pytest.mark.parametrize(
    ("options", "secrets"),
    [pytest.param("", 1, marks=pytest.mark.smoke), ("--exec", 0), ("--keep", 1), ("--exec --keep", 1)],
)
def test_program_gets_the_token_unchanged_and_a_viewer_finds_it_nowhere(
    cluster, namespace, client, run, *, options, secrets
):
    process = run(*options.split())

    assert process.stdout.readline().strip() == PRINTED
    assert MARK not in seen_by_viewer(cluster, namespace)
    assert len(secrets_of(cluster, namespace)) == secrets

    cluster.exec("box", "touch", "/tmp/end", namespace=namespace, check=False)
    assert process.wait(60) == 0
    if "--keep" in options:
        client.get("box").delete()
    wait_until_no_secret(cluster, namespace)


def test_detached_program_keeps_its_token_until_the_sandbox_is_deleted(cluster, namespace, client, run):
    assert run("--detach").wait(120) == 0
    sandbox = client.get("box")

    assert cluster.wait(lambda: sandbox.logs().strip(), "the program's output") == PRINTED
    assert MARK not in seen_by_viewer(cluster, namespace)

    sandbox.delete()
    wait_until_no_secret(cluster, namespace)


@pytest.mark.parametrize(("options", "is_warm"), [(["--exec"], True), ([], False)])
def test_pool_that_passes_variables_in_an_annotation_never_gets_the_token(
    cluster, namespace, client, run, *, options, is_warm
):
    selector = {"kubernetes.io/hostname": cluster.workers[-1]}
    pod = ready_pod(
        cluster, namespace, "OnClaim", any_variables=True, image=IMAGE, placement={"nodeSelector": selector}
    )

    process = run(f"--node-selector=kubernetes.io/hostname={cluster.workers[-1]}", *options)

    assert process.stdout.readline().strip() == PRINTED
    assert MARK not in seen_by_viewer(cluster, namespace)
    assert (client.get("box").pod_name == pod["metadata"]["name"]) == is_warm
    process.kill()
    assert ("fits a pool only with --exec" in process.stderr.read()) != is_warm


def test_secret_of_a_killed_run_expires_with_its_sandbox(cluster, namespace, client, run):
    process = run("--keep-alive=20s")
    cluster.wait(lambda: secrets_of(cluster, namespace), "the Secret exists", namespace=namespace)

    process.kill()

    wait_until_no_secret(cluster, namespace)
    assert client.list() == []


def test_user_who_may_not_create_secrets_is_told_to_use_exec_which_works(cluster, namespace, client, run, tmp_path):
    cluster.kubectl("apply", "-n", namespace, "--filename", str(CLIENT_ROLE))
    access = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    access["users"][0]["user"]["as"] = f"system:serviceaccount:{namespace}:agent"
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(yaml.safe_dump(access))

    refused = run("--keep", kubeconfig=kubeconfig)
    _, errors = refused.communicate(timeout=120)

    assert refused.returncode == 125
    assert "secrets.yaml" in errors
    assert "--exec" in errors
    cluster.wait(lambda: not client.list(), "the Sandbox is gone", namespace=namespace)
    assert run("--exec", kubeconfig=kubeconfig).stdout.readline().strip() == PRINTED
