"""Tests how the CLI parses sizes, paths, ports and commands."""

import os
from contextlib import ExitStack, nullcontext, redirect_stderr, redirect_stdout, suppress
from pathlib import Path

import pytest
import typer
from hypothesis import given
from hypothesis import strategies as st
from typer.testing import CliRunner

from hack.generate.commands import commands
from sandberth import FileError
from sandberth.cli.commands import build_app
from sandberth.cli.sandboxes import run
from sandberth.cli.sandboxes.arguments import copy_of, cpu_of, memory_of, ports_of, remote_of, variables_of
from sandberth.cli.sandboxes.shell.following import joined
from sandberth.client.files.paths import local_path, remote_path
from sandberth.kube.names import Network

ACCEPTED = {
    cpu_of: {"2": "2", " 0.5 ": "500m", ".25": "250m", "1500m": "1500m"},
    memory_of: {
        "512m": "512Mi",
        "512M": "512M",
        "2 GB": "2Gi",
        "1.5gib": "1.5Gi",
        "2\xa0Gi": "2Gi",
        "67108864": "64Mi",
    },
    ports_of: {"80": (80, 80), "8000:80": (8000, 80), ":80": (0, 80)},
    remote_of: {
        "box:/a b:c": (None, "box", "/a b:c"),
        "sandbox/box:": (None, "box", "."),
        "lab/box:файл": ("lab", "box", "файл"),
        "c:/tmp": (None, "c", "/tmp"),
        **dict.fromkeys(["./a:b", "/a:b", "C:\\a", "c:\\a", "C:/a", "plain"]),
    },
    copy_of: {
        "a b": ("a b", "."),
        "d:/tmp": ("d", "/tmp"),
        "a:b:/tmp": ("a:b", "/tmp"),
        "C:\\a": ("C:\\a", "."),
        "C:/a:/tmp": ("C:/a", "/tmp"),
        "src:C:\\a": ("src", "C:\\a"),
    },
    remote_path: {"-rf": "./-rf", "~": "~/", "/a\\b": "/a\\b"},
}
REJECTED = {
    cpu_of: {"0,5": "0.5", "0": "positive", "2G": "CPUs", "": "CPUs"},
    memory_of: {"512": "with its unit", "1,5G": "1.5Gi", "lots": "512Mi", "-1Gi": "at least"},
    ports_of: {"0": "65535", "70000": "65535", "http": "numbers"},
    remote_path: {"C:\\a": "Windows", "\\tmp\\a": "Windows", "": "not a path", "\udce9": "UTF-8"},
    local_path: {"/dev/stdout": "stream", "C:/Users": "/mnt/c/", ".\\data": "forward slashes", "a\0": "not a path"},
}


def cases(table):
    return [
        pytest.param(parse, *case, id=f"{parse.__name__} {case[0]!a}")
        for parse in table
        for case in table[parse].items()
    ]


@pytest.mark.parametrize(("parse", "text", "expected"), cases(ACCEPTED))
def test_argument_parsers_accept_common_spellings_of_sizes_ports_and_paths(parse, text, expected):
    assert parse(text) == expected


@pytest.mark.parametrize(("parse", "text", "cause"), cases(REJECTED))
def test_cli_error_for_an_invalid_cpu_memory_port_or_path_says_what_is_wrong(parse, text, cause):
    with pytest.raises((typer.BadParameter, FileError), match=cause):
        parse(text)


@pytest.mark.slow
@given(st.text() | st.text("019.:/\\ -eCmMgGiB~"))
def test_argument_parsers_raise_only_usage_or_file_errors_for_arbitrary_text(text):
    for parse in ACCEPTED | REJECTED:
        with suppress(typer.BadParameter, FileError):
            parse(text)


def test_env_option_without_a_value_takes_the_value_from_the_local_environment():
    assert variables_of(["A=b=c", "B=", "C", "D"], {"B": "no", "C": "mine"}) == {"A": "b=c", "B": "", "C": "mine"}


@pytest.mark.parametrize(
    ("line", "command", "keep"),
    [
        ("--keep image sh -c x", "sh -c x", True),
        ("image --keep -- sh -c x", "sh -c x", True),
        ("image --keep", "", True),
        ("image df -h", "df -h", False),
        ("image git log --keep -- file", "git log --keep -- file", False),
        ("image -- --keep --help", "--keep --help", False),
    ],
)
def test_run_command_separates_its_own_options_from_those_of_the_container_command(monkeypatch, line, command, keep):
    seen = []
    monkeypatch.setattr(run, "run", lambda _, options: seen.append((" ".join(options.command), options.keep)))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert seen == [(command, keep)]


@pytest.mark.parametrize(
    ("line", "cause"),
    [
        ("run --copy a image", "need a command"),
        ("run -w /tmp image -- --version", "skip the image's entrypoint"),
        ("run --exec image -- --version", "skip the image's entrypoint"),
        ("run -d --keep-alive 1m image", "would delete"),
        ("run --keep-alive 1s image", "at least 3s"),
        ("run --ttl 1h image", "needs --detach or --keep"),
        ("run -d --rm --ttl 1h image", "either --ttl or --rm"),
        ("run -d --ttl 4s image", "at least 5s"),
        ("run -d --ttl 0 image", "at least 5s"),
        ("run -d --ttl= image", "not a duration"),
        ("run --min-cpu 2 image", "at most --cpu, which is 1"),
        ("run --memory-limit 256m image", "at least --memory, which is 512Mi"),
        ("run --pull sometimes image", "must be Always, IfNotPresent or Never"),
        ("run image app --network Isolated", "move it before the image"),
        ("run image app --network hosts", "move it before the image"),
        ("run image app --allow-host pypi.org", "move it before the image"),
        ("run --allow-host https://pypi.org/simple image", "--allow-host: .* such as pypi.org"),
        ("run --allow-host a.test,b.test image", "each name as an entry of its own"),
        ("run --allow-host pypi.org --network Internet image", "leave out --network Internet"),
        ("operator --network hosts", "is not one of"),
        ("run image app --network=none", "move it before the image"),
        ("run image app --run-as nonroot", "move it before the image"),
        ("run image app --runtime runsc", "move it before the image"),
        ("run image app --runtime-class any", "move it before the image"),
        ("exec -w work box ls", "absolute"),
        ("cp a b", "exactly one"),
        ("cp a:x b:y", "exactly one"),
    ],
)
def test_run_exec_and_cp_reject_invalid_usage_before_any_request(line, cause):
    with pytest.raises(typer.BadParameter, match=cause):
        build_app()([line.split()[0], "--kubeconfig", os.devnull, *line.split()[1:]], standalone_mode=False)


@pytest.mark.parametrize(("logged", "attached"), [(b"a\nb\n", b"b\n$ "), (b"a\n", b"b\n$ "), (b"", b"a\nb\n$ ")])
def test_cli_prints_container_output_once_if_it_is_in_both_the_pod_log_and_the_attach_stream(logged, attached):
    assert joined(logged, attached) == b"a\nb\n$ "


@pytest.mark.parametrize(("line", "run_as"), [("image", None), ("--run-as alwaysroot image", "AlwaysRoot")])
def test_run_command_sets_the_sandbox_user_only_if_the_option_for_it_is_given(monkeypatch, line, run_as):
    seen = []
    monkeypatch.setattr(run, "run", lambda _, options: seen.append(options.fields.get("run_as")))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert seen == [run_as]


@pytest.mark.parametrize(
    ("line", "limit"), [("image", ("512Mi", "--memory")), ("--memory-limit 4g image", ("4Gi", "--memory-limit"))]
)
def test_run_command_knows_which_option_limits_the_memory(monkeypatch, line, limit):
    seen = []
    monkeypatch.setattr(run, "run", lambda _, options: seen.append(options.memory_limit))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert seen == [limit]


@pytest.mark.parametrize(
    ("options", "seconds"), [("-d", None), ("-d --rm", 5), ("-d --ttl 48h", 172_800), ("--keep --ttl 5.5", 6)]
)
def test_run_command_sets_a_ttl_in_whole_seconds(monkeypatch, options, seconds):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *options.split(), "image"], catch_exceptions=False)

    assert seen["image"] == "image"
    assert seen.get("ttl_seconds_after_finished") == seconds


@pytest.mark.parametrize(("line", "wanted"), [("image", False), ("--allow-privilege-escalation image", True)])
def test_run_command_allows_privilege_escalation_only_on_request(monkeypatch, line, wanted):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert seen["allow_privilege_escalation"] is wanted


@pytest.mark.parametrize(
    ("line", "wanted"),
    [
        ("image", (None, None)),
        ("--runtime-class gvisor --image-pull-policy Never image", ("gvisor", "Never")),
        ("--runtime=gvisor --pull=missing image", ("gvisor", "IfNotPresent")),
        ("--runtime-class= image", ("", None)),  # An empty shell variable must be rejected, not mean the default.
    ],
)
def test_run_command_takes_runtime_and_pull_policy_as_kubectl_and_docker_spell_them(monkeypatch, line, wanted):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert (seen.get("runtime_class_name"), seen.get("image_pull_policy")) == wanted


@pytest.mark.parametrize(
    ("duration", "seconds"), [("90", 90), ("1h30m", 5400), ("48h", 172_800), ("500ms", 1), ("0", None), ("", None)]
)
def test_run_command_takes_a_time_limit_or_rejects_it(monkeypatch, duration, seconds):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    done = CliRunner().invoke(build_app(), ["run", "--active-deadline", duration, "image"], catch_exceptions=False)

    assert (seen.get("active_deadline_seconds"), done.exit_code) == (seconds, 0 if seconds else 2)


@pytest.mark.parametrize(
    ("line", "network", "warns"),
    [
        *((f"--network {each.lower()} image app", each, False) for each in Network),
        ("--network none image app", "Isolated", False),
        ("image app --network host", None, True),
        ("image app --runtime=nodejs", None, True),
        ("-- image app --runtime-class gvisor", None, False),
        ("image -- app --network Isolated", None, False),
        ("image app --quiet", None, False),
    ],
)
def test_run_command_applies_an_isolation_option_or_warns_that_the_program_gets_it(monkeypatch, line, network, warns):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    result = CliRunner().invoke(build_app(), ["run", *line.split()], catch_exceptions=False)

    assert result.exit_code == 0
    assert seen.get("network") == network
    assert ("does not apply to the Sandbox" in result.stderr) is warns


@pytest.mark.parametrize("network", ["", "--network hosts"])
def test_run_command_passes_each_allowed_host_in_its_stored_spelling(monkeypatch, network):
    seen = {}
    monkeypatch.setattr(run, "run", lambda _, options: seen.update(options.fields))
    monkeypatch.setattr(run, "with_client", lambda *arguments, **_: arguments[-1](None))

    CliRunner().invoke(
        build_app(), f"run {network} --allow-host PyPI.org. --allow-host *.b.test image", catch_exceptions=False
    )

    assert seen["allowed_hosts"] == ["pypi.org", "*.b.test"]


@pytest.fixture
def streams(tmp_path):
    """Open files of each kind that a shell can give a command as its output."""
    with ExitStack() as stack:
        ends = {"pipe": os.pipe(), "other pipe": os.pipe(), "terminal": os.openpty()}
        found = {"null": stack.enter_context(Path(os.devnull).open("w"))}
        for name, (reading, writing) in ends.items():
            stack.callback(os.close, reading)
            found[name] = stack.enter_context(os.fdopen(writing, "w"))
        for name in ("file", "other file"):
            found[name] = stack.enter_context((tmp_path / name).open("w"))
        yield found


@pytest.mark.parametrize(
    ("options", "stdout", "stderr", "starts"),
    [
        ("", "file", "terminal", False),
        ("", "file", "pipe", False),
        ("", "file", "other file", False),
        ("", "pipe", "terminal", False),
        ("", "file", "file", True),
        ("", "pipe", "other pipe", True),
        ("", "null", "terminal", True),
        ("", "terminal", "terminal", True),
        *((option, "file", "terminal", True) for option in ("--exec", "--workdir=/tmp", "--detach", "--tty")),
    ],
)
def test_run_command_refuses_to_pass_off_the_log_as_data(monkeypatch, streams, *, options, stdout, stderr, starts):
    started = []
    monkeypatch.setattr(run, "with_client", lambda *_, **__: started.append(True))
    outcome = nullcontext() if starts else pytest.raises(typer.BadParameter, match=r"--exec .* 2>&1")

    with redirect_stdout(streams[stdout]), redirect_stderr(streams[stderr]), outcome:
        build_app()(["run", *options.split(), "image", "app"], standalone_mode=False)

    assert bool(started) is starts


def test_reference_puts_options_before_the_command():
    assert "sandberth run [--context] [--kubeconfig] [--namespace] [OPTIONS] IMAGE [COMMAND...]\n" in commands()
