"""Tests the launcher binary that starts a command in a warm Pod, and how the operator encodes that command."""

import base64
import hashlib
import platform
import re
import signal
import subprocess
import sys
import time
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest

from sandberth.client.commands.arguments import Command
from sandberth.client.commands.wrapper import Wrapper
from sandberth.kube.podbuilding import launcher
from sandberth.kube.podbuilding.launcher import ProgramError, encode_program

FOLDER = Path(launcher.__file__).parents[2] / "launcher"
BINARY = FOLDER / ("arm64" if platform.machine() == "aarch64" else "amd64")  # Run `make venv` to rebuild BINARY.
PATH = {"PATH": "/usr/bin:/bin"}
SECRET = {"secretKeyRef": {"name": "s", "key": "k"}}
OPTIONAL = {"secretKeyRef": {"name": "s", "key": "k", "optional": True}}
HELLO = encode_program({"command": ["echo", "hello"]})
linux = pytest.mark.skipif(sys.platform != "linux", reason="the launcher is a Linux program")


def plain(**values):
    return [{"name": name, "value": value} for name, value in values.items()]


@contextmanager
def started(folder, content, *command, env=PATH):
    """Start `launcher wait`, or `launcher exec` if a command is given."""
    (folder / "log").write_text("")
    if content is not None:
        (folder / "program").write_text(content)
    argv = [BINARY, "exec" if command else "wait", folder / "program", *(command or [folder / "log"])]
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE, "text": True}
    with subprocess.Popen(argv, env=env, cwd=folder, **pipes) as process:
        try:
            yield process
        finally:
            process.kill()


def run(folder, container, *command, env=PATH):
    with started(folder, encode_program(container), *command, env=env) as process:
        output = process.communicate(timeout=30)
    return process.returncode, *output


def waits(process):
    """Return True as soon as the launcher process sleeps, or False if it exits first."""
    while process.poll() is None:
        if f"({BINARY.name}) S" in Path(f"/proc/{process.pid}/stat").read_text():
            return True
        time.sleep(0.0005)
    return False


def expand(text, variables):
    result = ""
    while text:
        if text.startswith("$$"):
            piece = "$"
            text = text[2:]
        elif text.startswith("$(") and ")" in text:
            name, _, text = text[2:].partition(")")
            piece = variables.get(name, f"$({name})")
        else:
            piece = text[0]
            text = text[1:]
        result += piece
    return result


def cold_start(container, secrets, services):
    """Return the variables and arguments that a kubelet gives to the container runtime."""
    variables = services | (secrets if container["envFrom"] else {})
    for entry in container["env"]:
        if "valueFrom" not in entry:
            variables[entry["name"]] = expand(entry["value"], variables)
        elif entry["valueFrom"] == SECRET or entry["name"] in secrets:
            variables[entry["name"]] = f"secret $$ $(A) of {entry['name']}"
    return variables, [expand(word, variables) for word in container.get("args", ())]


@pytest.mark.slow
@linux
def test_warm_pod_launcher_passes_the_same_variables_and_arguments_as_a_normal_container_start(tmp_path):
    rng = Random(1)
    compared = 0
    names = ["A", "AB", "b.c", "DB_PORT", "KUBERNETES_PORT"]
    pieces = ["$", "$$", "$(", "(", ")", "A", " é\n", "=", ".", "A1:", *(f"$({name})" for name in names)]
    show = ["sh", "-c", 'printf "%s\\0" "$@" END; cat /proc/$$$$/environ; :', "sh"]

    def text():
        return "".join(rng.choices(pieces, k=rng.randrange(6)))

    def some(value):
        return dict.fromkeys(rng.sample(names, 2), value)

    for _ in range(900):
        values = [{"valueFrom": SECRET}, {"valueFrom": OPTIONAL}, *({"value": text()} for _ in range(4))]
        env = [{"name": rng.choice(names), **value} for value in rng.sample(values, rng.randrange(6))]
        env_from = [{"secretRef": {"name": "s"}}] * (rng.random() < 0.2)
        container = {"command": show, "args": [text(), text()], "env": env, "envFrom": env_from}
        image = PATH | some("image")
        secrets = some("envFrom")
        services = dict.fromkeys(names[rng.choice([3, 4]) :], "service")
        inherited, _ = cold_start(launcher.without_program(container), secrets, services)
        try:
            _, output, _ = run(tmp_path, container, env=image | inherited)
        except ProgramError:
            continue

        variables, arguments = cold_start(container, secrets, services)
        seen_arguments, seen_variables = (part.split("\0")[:-1] for part in output.split("END\0"))
        assert seen_arguments == arguments, container
        assert sorted(seen_variables) == sorted(map("=".join, (image | variables).items())), container
        compared += 1
    assert compared > 250


@pytest.mark.slow
@linux
def test_warm_pod_launcher_does_not_crash_if_the_file_with_the_sandbox_command_is_corrupt(tmp_path):
    rng = Random(1)
    outcomes = set()
    for _ in range(500):
        content = list("E11:A=$(PATH)$$A4:trueA0:A4:$(B).")
        for _ in range(rng.randint(1, 3)):
            content[rng.randrange(len(content))] = rng.choice([*"AE019:.$()=-\0é", "", "9" * 30, "A0:" * 90_000])

        with started(tmp_path, "".join(content), "true") as process:
            outcomes.add("waits" if waits(process) else process.returncode)

    assert outcomes == {0, 126, "waits"}


@linux
def test_warm_pod_launcher_keeps_waiting_if_its_command_file_is_incomplete_and_still_exits_on_sigterm(tmp_path):
    program = encode_program({"command": ["echo", "a.", "é."], "env": plain(A=".")})
    for content in (None, *(program[:end] for end in range(len(program)))):
        with started(tmp_path, content) as process:
            assert waits(process), content
            process.terminate()
            # The launcher is PID 1 in a warm Pod, and PID 1 ignores SIGTERM by default, so the launcher must handle it.
            assert process.wait(30) == 128 + signal.SIGTERM


def seconds_until_output(folder, changed):
    with started(folder, "") as process:
        assert waits(process)
        began = time.monotonic()
        (changed.parent / "new").write_text(HELLO)
        (changed.parent / "new").rename(changed)
        assert process.communicate(timeout=30) == ("hello\n", "")
        return time.monotonic() - began


@pytest.mark.skipif(not Path("/proc/sys/fs/dir-notify-enable").exists(), reason="the kernel has no dnotify")
def test_warm_pod_launcher_notices_the_file_with_the_sandbox_command_without_waiting_for_its_next_poll(tmp_path):
    assert any(seconds_until_output(tmp_path, tmp_path / "program") < 0.05 for _ in range(20))


@linux
def test_warm_pod_launcher_polls_for_the_file_with_its_command_if_the_kernel_does_not_report_the_change(tmp_path):
    (tmp_path / "data").mkdir()
    (tmp_path / "program").symlink_to("data/program")

    assert any(seconds_until_output(tmp_path, tmp_path / "data/program") < 1 for _ in range(5))


@linux
@pytest.mark.parametrize("command", [["grep", "-E", "Sig(Blk|Ign)|Pnd", "/proc/self/status"], ["ls", "/proc/self/fd"]])
def test_program_started_in_a_warm_pod_inherits_no_signal_state_or_extra_open_files_from_the_launcher(
    tmp_path, command
):
    assert run(tmp_path, {"command": command}) == (0, subprocess.check_output(command, text=True), "")


@linux
def test_warm_pod_launcher_searches_the_path_variable_of_the_sandbox_and_skips_non_executable_files(tmp_path):
    for folder in ("a/job", "b", "c"):
        (tmp_path / folder).mkdir(parents=True)
    (tmp_path / "b/job").touch()
    (tmp_path / "c/job").symlink_to("/bin/sh")
    path = ":".join(f"{tmp_path}/{folder}" for folder in ("x" * 5000, "a", "b", "c"))

    assert run(tmp_path, {"command": ["job", "-c", "echo $0; exit 7"], "env": plain(PATH=path)}) == (7, "job\n", "")


@linux
@pytest.mark.parametrize(
    ("name", "code", "reason"),
    [
        ("nonesuch", 127, "executable file not found in $PATH"),
        ("/nonesuch", 127, "stat /nonesuch: no such file or directory"),
        ("./program", 126, "permission denied"),
        ("/", 126, "is a directory"),
        ("here", 126, "cannot run executable found relative to current directory"),
    ],
)
def test_warm_pod_launcher_reports_a_command_that_cannot_start_with_the_same_message_as_runc(
    tmp_path, name, code, reason
):
    (tmp_path / "here").touch(0o755)
    container = {"command": [name], "env": plain(PATH="/bin:")}
    message = f'exec: "{name}": {reason}'

    assert run(tmp_path, container) == (128, "", "")
    assert (tmp_path / "log").read_text() == message
    assert run(tmp_path, container, name) == (code, "", f"{message}\n")


@linux
def test_warm_pod_launcher_does_not_pass_a_script_without_a_shebang_to_a_shell(tmp_path):
    (tmp_path / "script").touch(0o755)

    assert run(tmp_path, {"command": ["./script"]}) == (255, "", "exec ./script: exec format error\n")


@linux
def test_warm_pod_launcher_fails_if_the_arguments_become_too_long_after_a_secret_value_is_substituted(tmp_path):
    container = {"command": ["true", "$(S)" * 1000], "env": [{"name": "S", "valueFrom": SECRET}]}

    assert run(tmp_path, container, env={"S": "x" * 100_000}) == (128, "", "")
    assert "argument list too long" in (tmp_path / "log").read_text()


@linux
def test_exec_command_in_a_warm_pod_gets_the_sandbox_environment_and_its_own_arguments_unexpanded(tmp_path):
    container = {"command": ["false"], "env": plain(A="1")}

    assert run(tmp_path, container, "sh", "-c", 'echo $A "$0"', "$(PATH) $$") == (0, "1 $(PATH) $$\n", "")


@linux
def test_shell_that_starts_late_in_a_warm_pod_runs_nothing_if_its_client_has_left(tmp_path):
    wrapper = Wrapper(Command(("touch", "ran"), "sandbox"))
    with started(tmp_path, "", *wrapper.shell_command("sh")) as process:
        process.stdin.write(wrapper.preparation_script(is_first=True))
        process.stdin.close()
        assert waits(process)

        (tmp_path / "program").write_text(HELLO)

        assert process.wait(30) == 0
        assert wrapper.parse_preparation(process.stdout.read().encode())
    assert not (tmp_path / "ran").exists()


@pytest.mark.parametrize(
    ("fields", "message"),
    [
        ({"command": []}, "command is not set"),
        ({"command": "true"}, "command must be a list"),
        ({"args": {}}, "args must be a list"),
        ({"args": ["a", 1]}, "args[1] must be a UTF-8 string"),
        ({"args": ["\0"]}, "args[0] must be"),
        ({"args": ["\ud800"]}, "args[0] must be"),
        ({"args": ["$é"]}, "args[0] has $ before"),
        ({"env": ["A=1"]}, "env[0] must be an object"),
        ({"env": [{"name": "A", "Value": "1"}]}, "env[0] must be an object"),
        ({"env": [{}]}, "env[0].name must be"),
        ({"env": [{"name": "A=B"}]}, "env[0].name must consist"),
        ({"env": plain(A=0)}, "env[0].value must be"),
        ({"env": [{"name": "A", "valueFrom": "s"}]}, "env[0].valueFrom must be"),
        ({"env": [{"name": "A", "value": "1", "valueFrom": SECRET}]}, "env[0] has both"),
        ({"env": [{"name": "A"}, {"name": "A", "valueFrom": OPTIONAL}]}, "env[1].name is used twice"),
        ({"env": plain(HOME="")}, "env[0].value may be empty"),
        ({"env": plain(NVIDIA_VISIBLE_DEVICES="none")}, "env[0] is read by the container runtime"),
        ({"envFrom": ["s"]}, "envFrom must be"),
        ({"envFrom": [{"prefix": "a b"}]}, "envFrom[].prefix must"),
        ({"envFrom": [{"prefix": "P_"}], "args": ["$(A) $(P_A -l)", "$(P_A)"]}, "args[1] refers to $(P_A)"),
        ({"args": ["é" * 110_000]}, "command, args and env have more"),
        ({"env": plain(A="$(A)$(A)") * 100}, "command, args and env have more"),
    ],
)
def test_command_is_rejected_for_a_warm_pod_unless_it_would_run_exactly_as_in_a_new_pod(fields, message):
    with pytest.raises(ProgramError, match=f"^{re.escape(message)}"):
        encode_program({"command": ["true"], **fields})


@pytest.mark.parametrize("word", ["$(" * 60_000, f"$(A{'_PORT' * 38_000}!)"], ids=["unclosed", "service"])
def test_encoding_a_command_for_a_warm_pod_is_fast_even_with_long_malformed_variable_references(word):
    began = time.thread_time()

    encode_program({"command": [word]})

    assert time.thread_time() - began < 1


def test_configmap_of_the_warm_pod_launcher_has_an_executable_for_each_architecture():
    files = {name: base64.b64decode(data) for name, data in launcher.configmap("default")["binaryData"].items()}

    assert {name: (data[1:4], data[18]) for name, data in files.items()} == {
        "amd64": (b"ELF", 62),
        "arm64": (b"ELF", 183),
    }


def test_configmap_of_the_warm_pod_launcher_must_be_renamed_whenever_the_launcher_source_code_changes():
    code = re.sub(r"//.*|\s", "", "".join(path.read_text() for path in sorted(FOLDER.glob("*.[ch]"))))

    assert (launcher.CONFIGMAP, hashlib.sha256(code.encode()).hexdigest()[:8]) == ("sandberth-launcher-v1", "23f07ff0")
