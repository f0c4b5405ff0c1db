"""Tests the Python client with a real API server and operator.

Running commands in a Sandbox needs a kubelet, so tests/kind/client/test_client.py covers that.
"""

import asyncio
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import aclosing
from pathlib import Path

import pytest

from sandberth import (
    AlreadyExists,
    ApiError,
    AsyncClient,
    Client,
    Forbidden,
    InvalidSandbox,
    SandboxFailed,
    SandboxFields,
    SandboxNotFound,
    SandboxNotPlaced,
)
from sandberth.kube import names
from sandberth.lab.cluster.local import LocalCluster, service_account_kubeconfig
from tests.integration.conftest import NODES
from tests.integration.support.applying import SMALL
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.sandboxes import KWOK_PREFIX, simulate

pytestmark = [pytest.mark.integration, pytest.mark.smoke]
ROOT = Path(__file__).parents[3]


INTERRUPTED = """
import sys
from sandberth import Client
with Client(kubeconfig=sys.argv[1], namespace=sys.argv[2]) as client:
    with client.sandbox(image="busybox", cpu="100m", memory="64Mi"):
        print("inside", flush=True)
        sys.stdin.readline()
"""


def test_sandbox_context_manager_yields_a_running_sandbox_and_deletes_it_on_exit(
    client: Client, objects: Objects
) -> None:
    with client.sandbox(**SMALL, labels={"team": "a"}) as sandbox:
        assert sandbox.phase is names.Phase.RUNNING
        assert sandbox.node
        assert sandbox.pod_ip
        decision = sandbox.status.placement
        assert decision is not None
        assert decision.node == sandbox.node
        assert [each.uid for each in client.list(labels={"team": "a"})] == [sandbox.uid]
        assert client.get(sandbox.name).uid == sandbox.uid
        with pytest.raises(AlreadyExists):
            client.create(name=sandbox.name, **SMALL)

    with pytest.raises(SandboxNotFound):
        sandbox.refresh()
    assert not sandbox.delete()
    wait_for(lambda: objects.get("Pod", sandbox.name, client.namespace) is None, what="its Pod is gone")


def test_sandbox_context_manager_deletes_the_sandbox_on_an_exception_unless_keep_is_set(client: Client) -> None:
    with pytest.raises(ZeroDivisionError), client.sandbox(**SMALL) as sandbox:
        raise ZeroDivisionError
    with pytest.raises(ZeroDivisionError), client.sandbox(**SMALL, name="kept", keep=True):
        raise ZeroDivisionError

    assert [each.name for each in client.list()] == ["kept"]
    assert client.delete("kept")
    sandbox.wait_deleted(timeout=20)


def test_sandbox_context_manager_deletes_the_sandbox_on_ctrl_c(cluster: LocalCluster, client: Client) -> None:
    command = [sys.executable, "-c", INTERRUPTED, str(cluster.kubeconfig), client.namespace]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, cwd=ROOT) as process:
        assert process.stdout is not None
        assert process.stdout.readline() == "inside\n"
        assert len(client.list()) == 1

        process.send_signal(signal.SIGINT)

        assert process.wait(30) != 0
    assert client.list() == []


def test_client_raises_an_error_with_rejection_counts_when_no_node_is_eligible(client: Client) -> None:
    with (
        pytest.raises(SandboxNotPlaced) as raised,
        client.sandbox(**SMALL, node_selector={"disk": "quantum"}, placed_within=15, timeout=60),
    ):
        raise AssertionError

    assert raised.value.reason == names.PlacedReason.NO_ELIGIBLE_NODE
    assert raised.value.rejected["NodeSelectorMismatch"] >= NODES
    assert client.list() == []


@pytest.mark.parametrize(
    ("fields", "field", "text"),
    [
        ({"cpu": "lots"}, "spec.resources.cpu", "cpu must be a quantity"),
        ({"memory": 1}, "spec.resources.memory", "memory must be a quantity"),
        ({"labels": {"sandberth.dev/x": "y"}}, "metadata.labels", "belong to Sandberth"),
        ({"recovery": "Sometimes"}, "spec.recovery", "Unsupported value"),
        ({"template": {"containers": []}}, "spec", "exactly one of image and podTemplate"),
    ],
)
def test_client_error_names_the_rejected_field_and_the_fix(
    client: Client, fields: SandboxFields, field: str, text: str
) -> None:
    whole: SandboxFields = {"image": "busybox", "cpu": "1", "memory": "1Gi"}
    whole |= fields

    with pytest.raises(InvalidSandbox) as raised:
        client.create(**whole)

    assert text in raised.value.fields[field]


def test_client_raises_invalid_sandbox_instead_of_waiting_on_a_misspelt_template_field(client: Client) -> None:
    container = {"name": "main", "image": "busybox", "imagee": "x"}

    with (
        pytest.raises(InvalidSandbox, match="imagee"),
        client.sandbox(template={"containers": [container]}, cpu="100m", memory="64Mi", timeout=60),
    ):
        raise AssertionError


def test_client_raises_when_waiting_for_a_finished_sandbox_to_run(
    client: Client,
) -> None:
    with client.sandbox(**SMALL, annotations=simulate(exit="0", exit_after="1s"), until="finished") as sandbox:
        assert sandbox.phase is names.Phase.SUCCEEDED
        with pytest.raises(SandboxFailed, match="exit code 0"):
            sandbox.wait("ready")
    with (
        client.sandbox(**SMALL, annotations=simulate(exit="3", exit_after="1s"), until="finished") as sandbox,
        pytest.raises(SandboxFailed) as raised,
    ):
        sandbox.wait("running")
    assert raised.value.reason == names.FinishedReason.FAILED
    assert KWOK_PREFIX in str(sandbox.manifest["metadata"]["annotations"])


async def test_async_client_runs_and_deletes_thirty_sandboxes_concurrently(
    cluster: LocalCluster, operator: OperatorProgram, namespace: str
) -> None:
    async with AsyncClient(kubeconfig=cluster.kubeconfig, namespace=namespace) as client:

        async def one() -> str:
            async with client.sandbox(**SMALL) as sandbox:
                return sandbox.node or ""

        nodes = await asyncio.gather(*(one() for _ in range(30)))

        assert all(nodes)
        assert await client.list() == []


async def test_async_client_watch_yields_additions_and_deletions_in_order(
    cluster: LocalCluster, operator: OperatorProgram, namespace: str
) -> None:
    async with AsyncClient(kubeconfig=cluster.kubeconfig, namespace=namespace) as client:
        await client.create(name="first", **SMALL)
        seen: list[tuple[str, str]] = []
        async with aclosing(client.watch()) as changes:
            async for change, sandbox in changes:
                if change == "ADDED" and sandbox.name == "first":
                    await client.create(name="second", **SMALL)
                if change == "ADDED" and sandbox.name == "second":
                    await client.delete("first")
                if change != "MODIFIED":
                    seen.append((change, sandbox.name))
                if change == "DELETED":
                    break

    assert seen == [("ADDED", "first"), ("ADDED", "second"), ("DELETED", "first")]


def test_sync_client_watch_yields_a_sandbox_from_added_to_deleted(client: Client) -> None:
    sandbox = client.create(name="box", **SMALL)
    deleting = threading.Thread(target=lambda: client.get("box").wait("placed") and client.delete("box"))

    changes: list[str] = []
    for change, _ in client_changes(client):
        if not changes:
            deleting.start()  # Delete the Sandbox only after the watch has started, or the watch would miss it.
        changes.append(change)
    sandbox.wait_deleted(timeout=20)
    deleting.join(20)

    assert changes[0] == "ADDED"
    assert changes[-1] == "DELETED"


def client_changes(client: Client) -> Iterator[tuple[str, str]]:
    """Yield the changes from a Sandbox watch, up to the first deletion."""
    for change, sandbox in client.watch():
        yield change, sandbox.name
        if change == "DELETED":
            return


def test_client_error_names_the_missing_permission(cluster: LocalCluster, namespace: str, tmp_path: Path) -> None:
    access = service_account_kubeconfig(cluster, namespace, "default", tmp_path / "kubeconfig")

    with Client(kubeconfig=access, namespace=namespace) as client:
        for call, verb in (
            (lambda: client.create(**SMALL), "create"),
            (lambda: client.get("box"), "get"),
            (client.list, "list"),
            (lambda: client.delete("box"), "delete"),
        ):
            with pytest.raises(Forbidden, match=f"{verb} sandboxes in namespace {namespace} is not allowed") as raised:
                call()
            assert (raised.value.verb, raised.value.resource) == (verb, "sandboxes")


def test_client_error_names_the_missing_namespace(cluster: LocalCluster) -> None:
    with (
        Client(kubeconfig=cluster.kubeconfig, namespace="nowhere") as client,
        pytest.raises(ApiError, match='namespaces "nowhere" not found'),
    ):
        client.create(**SMALL)
