"""Tests `sandberth run`, `exec`, `cp` and related commands as subprocesses, against real kubelets."""

import os
import pty
import select
import signal
import subprocess
import termios
import time
from contextlib import ExitStack, closing
from http.client import HTTPConnection

import pytest

from tests.kind.driver import GREETING, IMAGE, SLEEPING
from tests.kind.pools import ready_pod
from tests.kind.volumes import a_claim, local_class, with_claim  # noqa: F401
from tests.support.processes import SANDBERTH

PLAIN = ("--entrypoint", "", IMAGE)  # Clear the image's entrypoint, which is `sandberth`.


@pytest.fixture
def start(cluster, namespace):
    def start(command, *arguments, **streams):
        argv = [SANDBERTH, command, "--kubeconfig", cluster.kind.kubeconfig, "-n", namespace]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
        process = stack.enter_context(subprocess.Popen([*argv, *arguments], **streams))
        stack.callback(process.kill)
        return process

    with ExitStack() as stack:
        yield start


@pytest.fixture
def sandberth(start):
    def run(*arguments, stdin=b"", code=0):
        process = start(*arguments)
        output, errors = process.communicate(stdin, timeout=120)
        assert process.returncode == code, (output, errors)
        return output, errors.decode()

    return run


@pytest.mark.smoke
def test_sandberth_run_returns_the_programs_output_and_exit_code_and_deletes_the_sandbox(sandberth, client):
    script = 'cat; printf "%s|" $$ "$A" "$0"; exit 3'

    output, errors = sandberth(
        "run", "-ie", "A=$$ ü", "-m", "64m", *PLAIN, "sh", "-c", script, "$(A)", stdin=b"in\n", code=3
    )

    assert output.decode() == "in\n1|$$ ü|$(A)|"
    assert "cpu 1, memory 64Mi" in errors
    assert sandberth("run", IMAGE, "-q", "--", "--version")[0].startswith(b"sandberth ")
    assert client.list() == []


@pytest.mark.parametrize(
    ("arguments", "code", "cause"),
    [
        ((*PLAIN, "nonesuch"), 127, "not found"),
        (("-d", *PLAIN, "/etc/passwd"), 126, "permission denied"),
        (("--cpu", "900", "--start-timeout", "20s", IMAGE), 125, "waiting: NoEligibleNode"),
        (("Not/An:Image:",), 125, "cannot pull its image"),
        (("--copy", "C:\\data", IMAGE, "ls"), 125, "Windows path"),
    ],
)
def test_sandberth_run_names_the_cause_of_a_failure_and_exits_with_the_same_code_as_docker_run(
    sandberth, arguments, code, cause
):
    assert cause in sandberth("run", *arguments, code=code)[1]


def test_sandberth_run_copies_files_into_the_sandbox_before_starting_the_program(sandberth, tmp_path):
    (tmp_path / "my job.sh").write_text("cat; pwd >&2; exit 4")
    job = ("--copy", tmp_path / "my job.sh", "-w", "/tmp/work", IMAGE, "sh", "my job.sh")
    data = (bytes(range(256)) + b"\r\n") * 4000

    assert sandberth("run", "-qi", *job, stdin=data, code=4) == (data, "/tmp/work\n")
    assert sandberth("run", "-d", "--name", "job", *job)[0] == b"job\n"
    assert sandberth("logs", "-f", "job")[0] == b"/tmp/work\n"


@pytest.mark.parametrize(("number", "keep"), [(signal.SIGINT, False), (signal.SIGTERM, True)])
def test_signal_to_sandberth_run_interrupts_the_program_and_stops_the_sandbox(
    cluster, namespace, start, client, *, number, keep
):
    script = "trap 'echo interrupted' INT; trap 'sleep 2; exit' TERM; echo hello; while :; do sleep 9 & wait $!; done"
    process = start("run", *["--keep"] * keep, "--name", "box", *PLAIN, "sh", "-c", script)
    assert process.stdout.readline() == b"hello\n"
    log = client.get("box").logs(follow=True)
    next(log)

    process.send_signal(number)

    assert process.wait(60) == 128 + number
    assert next(log) == "interrupted"
    log.close()
    assert len(client.list()) == keep
    cluster.wait(lambda: not cluster.list("Pod", namespace), "the Pod is gone", namespace=namespace)


def test_sandberth_exec_delivers_all_output_to_a_slow_reader(client, start, sandberth):
    with client.open(IMAGE, name="box"):
        processes = [
            start("exec", *how, "box", "sh", "-c", "head -c 40000000 /dev/zero; exit 3") for how in ([], ["-i"])
        ]
        counts = [0, 0]
        for _ in range(4):  # Read slowly, so that the command exits while some of its output is still unread.
            counts = [count + len(each.stdout.read(10_000_000)) for count, each in zip(counts, processes, strict=True)]
            time.sleep(6)

        assert counts == [40_000_000] * 2
        assert [(each.stdout.read(), each.wait(60)) for each in processes] == [(b"", 3)] * 2
        assert sandberth("exec", "-i", "box", "sh", "-c", "sleep 1; head -c 1", stdin=bytes(50_000_000))[0] == b"\0"


def test_sandberth_run_exits_with_125_if_its_sandbox_is_deleted(start, client):
    process = start("run", "--exec", "--name", "box", IMAGE, *GREETING)
    process.stdout.readline()

    client.delete("box")

    assert process.wait(90) == 125


def test_sandberth_run_with_the_keep_option_keeps_the_sandbox_even_if_stdout_is_closed(start, client):
    process = start("run", "--keep", "--exec", "--name", "box", IMAGE, "sh", "-c", "echo kept >/tmp/f; yes")

    process.stdout.close()

    assert process.wait(120) == 1
    assert "shutdownTime" not in client.get("box").manifest["spec"].get("lifetime", {})
    assert client.get("box").files.read("/tmp/f") == "kept\n"


def test_exec_cp_and_suspend_fail_on_a_finished_sandbox_and_print_its_exit_code(client, sandberth, tmp_path):
    client.create(name="box", image=IMAGE, command=["sh", "-c", "exit 4"], cpu=0.1, memory="64Mi").wait("finished")

    for command in (("exec", "box", "true"), ("cp", "box:/etc/passwd", tmp_path), ("suspend", "box")):
        errors = sandberth(*command, code=1)[1]
        assert "has ended" in errors
        assert "exit code 4" in errors


def test_resume_command_fails_if_the_program_of_the_suspended_sandbox_cannot_start(client, sandberth):
    client.create(name="box", image=IMAGE, command=["nonesuch"], cpu=1, memory="64Mi", suspended=True)

    assert "exit code 127" in sandberth("resume", "box", code=1)[1]


@pytest.mark.parametrize("how", [(), ("--exec",)])
def test_tty_mode_forwards_keys_and_window_size_and_restores_the_terminal(start, how):
    ours, theirs = pty.openpty()
    termios.tcsetwinsize(theirs, (30, 100))
    before = termios.tcgetattr(theirs)
    seen = bytearray()
    script = "trap 'exit 5' INT; echo first; read word; echo got $word; while :; do stty size; sleep 0.2; done"

    def expect(text):
        while text not in seen:
            assert select.select([ours], [], [], 90)[0], seen
            seen.extend(os.read(ours, 4096))

    process = start("run", "-it", *how, *PLAIN, "sh", "-c", script, stdin=theirs, stdout=theirs, stderr=theirs)
    expect(b"first\r\n")
    os.write(ours, b"it\r")
    expect(b"got it")
    expect(b"30 100")
    termios.tcsetwinsize(theirs, (40, 90))
    process.send_signal(signal.SIGWINCH)
    expect(b"40 90")
    os.write(ours, b"\x03")

    assert process.wait(60) == 5
    assert (seen.count(b"first"), termios.tcgetattr(theirs)) == (1, before)


def test_cli_commands_work_on_a_sandbox_whose_warm_pod_has_a_different_name(
    cluster, namespace, client, sandberth, start, *, tmp_path
):
    node = cluster.workers[-1]
    placement = {"nodeSelector": {"kubernetes.io/hostname": node}}
    pod = ready_pod(cluster, namespace, "OnClaim", image=IMAGE, placement=placement)
    like_the_pool = ("--cpu", "0.1", "-m", "48 MiB", "--node-selector", f"kubernetes.io/hostname={node}")
    server = ("sh", "-c", f"python3 -um http.server -b 127.0.0.1 -d /tmp & {SLEEPING[2]}")
    (tmp_path / "page").write_text("hello")

    sandberth("run", "-d", "--name", "box", *like_the_pool, *PLAIN, *server)

    assert client.get("box").pod_name == pod["metadata"]["name"] != "box"
    sandberth("cp", tmp_path / "page", "box:/tmp")
    sandberth("cp", f"{namespace}/box:/tmp/page", tmp_path / "back")
    assert (tmp_path / "back").read_text() == "hello"
    assert sandberth("exec", "sandbox/box", "-w", "/tmp", "--", "sh", "-c", "cat page; exit 9", code=9)[0] == b"hello"
    assert b"Serving HTTP" in start("logs", "-f", "box").stdout.readline()
    forward = start("port-forward", "box", ":8000")
    with closing(HTTPConnection(forward.stdout.readline().split()[2].decode(), timeout=60)) as connection:
        connection.request("GET", "/page")
        assert connection.getresponse().read() == b"hello"
    sandberth("delete", "box")
    assert forward.wait(60) == 1
    assert "does not exist" in sandberth("exec", "box", "true", code=1)[1]


def test_a_file_on_a_volume_survives_suspend_and_resume(cluster, namespace, client, sandberth, local_class):  # noqa: F811
    cluster.apply([a_claim("work", local_class), with_claim("box", "work", recovery="Never")], namespace)
    sandbox = client.get("box").wait()
    sandbox.files.write("/data/note", "kept")

    assert sandberth("suspend", "none", "box", code=1)[0] == b"sandbox.sandberth.dev/box suspended\n"
    cluster.wait(lambda: not cluster.list("Pod", namespace), "the Pod is gone", namespace=namespace)
    assert "is suspended" in sandberth("exec", "box", "true", code=1)[1]
    sandberth("resume", "box")

    assert sandbox.files.read("/data/note") == "kept"
    assert sandbox.suspend().resume().files.read("/data/note") == "kept"
    sandbox.delete()
