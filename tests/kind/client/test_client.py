"""Tests the Python client against real containers: commands, logs, and use from inside the cluster."""

import asyncio
import os
import subprocess
import sys
import threading
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import TypedDict

import pytest
import uvloop
import yaml

from sandberth import (
    AsyncClient,
    Client,
    CommandFailed,
    ExecTimeout,
    OutputTooLarge,
    Sandbox,
    SandboxFailed,
    SandboxNotFound,
    SandboxNotRunning,
)
from sandberth.client import SandboxEnded
from sandberth.kube import names
from tests.kind.driver import IMAGE, SLEEPING, ClusterDriver
from tests.kind.programs import processes
from tests.kind.resources import a_container
from tests.long.gvisor.node import UNDER_GVISOR

EXAMPLES = Path(__file__).parents[3] / "docs/examples/python"


class Size(TypedDict):
    """The CPU and memory of the Sandboxes in these tests."""

    cpu: str
    memory: str


SMALL: Size = {"cpu": "50m", "memory": "48Mi"}
BINARY = bytes(range(256)) * 4096  # BINARY is 1 MiB long and has every byte value, including newlines and zeros.


@pytest.fixture
def sandbox(client: Client) -> Iterator[Sandbox]:
    with client.sandbox(image=IMAGE, command=SLEEPING, cpu="50m", memory="64Mi") as sandbox:
        yield sandbox


@pytest.mark.smoke
def test_exec_returns_stdout_stderr_and_exit_code(sandbox: Sandbox) -> None:
    result = sandbox.exec(["sh", "-c", "echo to $WHOM; echo grumble >&2; exit 3"], env={"WHOM": "the world"})

    assert (result.exit_code, result.stdout, result.stderr) == (3, "to the world\n", "grumble\n")
    with pytest.raises(CommandFailed, match="exit code 3: grumble"):
        result.check()
    assert sandbox.exec(["true"], check=True).exit_code == 0
    assert sandbox.exec(["nonesuch"]).exit_code == 127


def test_slow_reader_gets_the_complete_command_output_under_uvloop(cluster: ClusterDriver, sandbox: Sandbox) -> None:
    async def read() -> int:
        async with AsyncClient(kubeconfig=cluster.kind.kubeconfig, namespace=sandbox.namespace) as client:
            box = await client.get(sandbox.name)
            async with box.process(["head", "-c", "3000000", "/dev/zero"]) as process:
                return sum([await asyncio.sleep(0.005, len(chunk.data)) async for chunk in process])

    assert [uvloop.run(read()) for _ in range(4)] == [3_000_000] * 4


def test_exec_passes_binary_input_unchanged_and_then_closes_stdin(sandbox: Sandbox) -> None:
    assert sandbox.exec(["cat"], stdin=BINARY).stdout_bytes == BINARY
    assert sandbox.exec(["cat"], stdin="").stdout == ""
    assert sandbox.exec(["cat"], timeout=20).stdout == ""  # A command that is given no stdin must not wait for input.
    assert sandbox.exec(["head", "-c", "10"], stdin=BINARY).stdout_bytes == BINARY[:10]


@pytest.mark.smoke
def test_exec_timeout_kills_the_command_and_its_children(sandbox: Sandbox) -> None:
    script = "echo begun; sleep 4321 & sleep 4321"

    with pytest.raises(ExecTimeout) as raised:
        sandbox.exec(["sh", "-c", script], timeout=10)

    assert raised.value.killed
    assert raised.value.stdout == "begun\n"
    assert "sleep 4321" not in processes(sandbox)


def test_exec_works_and_can_time_out_even_if_the_path_variable_names_no_existing_directory(
    client: Client,
) -> None:
    idle = "trap 'exit 0' TERM; /bin/sleep 86400 & wait"
    container = a_container(env=[{"name": "PATH", "value": "/nowhere"}], command=("/bin/sh", "-c", idle))
    with client.sandbox(template={"containers": [container]}, **SMALL) as sandbox:
        result = sandbox.exec(["/bin/sh", "-c", "echo $PATH $A; exit 5"], env={"A": "b"})
        assert (result.exit_code, result.stdout) == (5, "/nowhere b\n")
        assert sandbox.exec(["ls"]).exit_code == 127
        with pytest.raises(ExecTimeout, match="was killed"):
            sandbox.exec(["/bin/sh", "-c", "while :; do :; done"], timeout=1)


def test_client_streams_exec_output_and_kills_the_command_if_the_caller_stops_reading(
    sandbox: Sandbox,
) -> None:
    size = 0
    with sandbox.process(["head", "-c", "50000000", "/dev/zero"], timeout=120) as process:
        for chunk in process:
            size += len(chunk.data)
    assert (size, process.exit_code) == (50_000_000, 0)

    with sandbox.process(["cat", "/dev/zero"]) as process:
        assert next(iter(process)).stream == "stdout"
    assert "cat /dev/zero" not in processes(sandbox)

    with pytest.raises(OutputTooLarge):
        sandbox.exec(["cat", "/dev/zero"], max_output_bytes=1_000_000)
    assert "cat /dev/zero" not in processes(sandbox)


def test_client_can_alternate_between_writing_stdin_and_reading_output_of_a_shell_in_a_sandbox(
    sandbox: Sandbox,
) -> None:
    with sandbox.process(["sh"], stdin=True, timeout=60) as shell:
        shell.write("echo one\n")
        output = iter(shell)
        assert next(output).data == b"one\n"
        shell.write("exit 9\n")
        assert shell.wait() == 9


def test_threads_can_run_commands_concurrently_through_one_client(client: Client) -> None:
    # Under gVisor, eight commands cost up to two seconds of CPU time, which take most of a minute with 50m.
    cpu = "250m" if UNDER_GVISOR else "50m"
    memory = "128Mi" if UNDER_GVISOR else "64Mi"  # There, the helper processes of each take 9 MiB.
    answers: list[str] = []
    with client.sandbox(image=IMAGE, command=SLEEPING, cpu=cpu, memory=memory) as sandbox:
        threads = [
            threading.Thread(target=lambda n=n: answers.append(sandbox.exec(["echo", str(n)]).stdout)) for n in range(8)
        ]

        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join(60)

    assert sorted(answers) == [f"{n}\n" for n in range(8)]


@pytest.mark.smoke
def test_client_can_follow_sandbox_logs_and_read_them_after_the_sandbox_ends(client: Client) -> None:
    # The program waits for a file from the test, so that the Sandbox is still Running when the test checks it.
    counting = "echo line 1; until [ -e /tmp/go ]; do sleep 0.2; done; echo line 2; sleep 1; echo line 3; printf end"
    with client.sandbox(image=IMAGE, command=["sh", "-c", counting], until="running", **SMALL) as sandbox:
        lines = sandbox.logs(follow=True)
        assert next(lines) == "line 1"
        with suppress(SandboxEnded):  # On a busy node, the program may end before the exit code arrives.
            sandbox.exec(["touch", "/tmp/go"])
        assert list(lines) == ["line 2", "line 3", "end"]
        sandbox.wait("finished")
        assert sandbox.logs() == "line 1\nline 2\nline 3\nend"
        assert sandbox.logs(tail=1) == "end"
        with pytest.raises(SandboxNotRunning):
            sandbox.exec(["true"])


def test_client_raises_errors_for_a_failed_program_and_a_deleted_sandbox(client: Client) -> None:
    with (
        pytest.raises(SandboxFailed, match="exit code 7") as raised,
        client.sandbox(image=IMAGE, command=["sh", "-c", "exit 7"], until="finished", **SMALL) as sandbox,
    ):
        sandbox.wait("ready")
    assert raised.value.reason == names.FinishedReason.FAILED
    with pytest.raises(SandboxNotFound):
        client.get(raised.value.name)


async def test_blocking_client_works_inside_a_running_event_loop(cluster: ClusterDriver, namespace: str) -> None:
    async with (
        AsyncClient(kubeconfig=cluster.kind.kubeconfig, namespace=namespace) as client,
        client.sandbox(image=IMAGE, command=SLEEPING, **SMALL) as sandbox,
    ):
        assert (await sandbox.exec(["echo", "hi"])).stdout == "hi\n"
        # Jupyter notebooks call the blocking client inside a running event loop.
        with Client(kubeconfig=cluster.kind.kubeconfig, namespace=namespace) as blocking:
            assert blocking.get(sandbox.name).exec(["echo", "ho"]).stdout == "ho\n"


def test_client_in_a_pod_works_with_the_role_from_the_docs(cluster: ClusterDriver, namespace: str) -> None:
    role = (EXAMPLES.parents[2] / "manifests/examples/teams/base/client.yaml").read_text()
    program = (
        "from sandberth import Client\n"
        f"with Client() as client, client.sandbox(image={IMAGE!r}, command={list(SLEEPING)!r}, cpu='50m',\n"
        "        memory='48Mi') as sandbox:\n"
        "    print(client.namespace, sandbox.exec(['echo', 'from', 'inside']).stdout.strip(), sandbox.logs() == '')\n"
        "    print(len(client.list()), sandbox.delete())\n"
    )
    container = a_container(command=("python3", "-c", program))
    pod = {
        "apiVersion": "v1",
        "kind": "Pod",
        "metadata": {"name": "agent"},
        "spec": {"serviceAccountName": "agent", "restartPolicy": "Never", "containers": [container]},
    }

    cluster.apply(role, namespace)
    cluster.apply(pod, namespace)

    def ended() -> bool:
        found = cluster.get("Pod", "agent", namespace) or {}
        return found.get("status", {}).get("phase") in ("Succeeded", "Failed")

    cluster.wait(ended, "the program has ended", 120, namespace)
    assert cluster.logs("agent", namespace) == f"{namespace} from inside True\n1 True\n"


@pytest.mark.parametrize(
    ("example", "expected"),
    [
        ("one.py", "answer 0 42\n3 numbers, 42 in all\nleft []\n"),
        ("many.py", "squares [0, 1, 4, 9]\nnodes 4 left 0\n"),
        ("stream.py", "True ['tick 0', 'tick 1', 'tick 2']\nhello ... exit code 0\n"),
        (
            "errors.py",
            """\
no node: NoEligibleNode {'NodeSelectorMismatch': 2, 'Tainted': 1}
ended: Failed
failed: exit code 3; Error
command: 1 no such luck
no program: 127
timeout: killed True
""",
        ),
    ],
)
def test_python_examples_in_the_docs_print_the_expected_output(
    cluster: ClusterDriver, namespace: str, tmp_path: Path, example: str, expected: str
) -> None:
    document = yaml.safe_load(cluster.kind.kubeconfig.read_text())
    document["contexts"][0]["context"]["namespace"] = namespace
    kubeconfig = tmp_path / "kubeconfig"
    kubeconfig.write_text(yaml.safe_dump(document))
    environment = {**os.environ, "KUBECONFIG": str(kubeconfig), "SANDBOX_IMAGE": IMAGE, "SANDBOX_COUNT": "4"}

    done = subprocess.run(
        [sys.executable, EXAMPLES / example], env=environment, capture_output=True, text=True, check=False, timeout=180
    )

    assert done.returncode == 0, done.stderr
    assert done.stdout.endswith(expected), done.stdout
