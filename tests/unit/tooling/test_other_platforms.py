"""Tests that the client, `simulate` and the inspection commands work without Linux-only modules and calls.

The tests remove those features from Python on Linux, so they prove nothing else about macOS or Windows.
"""

import asyncio
import io
import json
import os
import pty
import signal
import subprocess
import sys
import tarfile

import pytest

from sandberth.client import FileError
from sandberth.client.files import archives, paths
from tests.released.outputs import a_kubeconfig
from tests.support.scripted_server import scripted_server, status

# The script WITHOUT_LINUX imitates macOS and Windows by removing the Python modules and functions that they lack.
# Some standard library modules need the removed parts on import, so the script imports those modules first.
WITHOUT_LINUX = """
import asyncio, multiprocessing.pool, multiprocessing.popen_spawn_posix, os, select, shutil, signal, socket, sys, time

for name in "termios tty pty fcntl resource pwd grp syslog uvloop".split():
    sys.modules[name] = None
for module, names in {
    os: "sched_getaffinity fork forkpty killpg setsid getpgid getuid geteuid getgid getegid chown fchmod mkfifo "
    "sysconf getloadavg posix_spawn uname nice O_NONBLOCK O_NOFOLLOW O_DIRECTORY",
    signal: "SIGHUP SIGKILL SIGQUIT SIGUSR1 SIGUSR2 SIGWINCH SIGPIPE SIGALRM SIGCHLD SIGSTOP SIGTSTP alarm setitimer",
    time: "clock_gettime CLOCK_BOOTTIME tzset",
    socket: "SO_REUSEPORT TCP_USER_TIMEOUT TCP_CORK TCP_QUICKACK",
}.items():
    for name in names.split():
        delattr(module, name)
for name in ("add_signal_handler", "remove_signal_handler"):
    delattr(asyncio.SelectorEventLoop, name)
"""
IMPORT_ALL = """
import importlib, pkgutil
for package in ("cli", "client", "kube", "lab.sim"):
    path = importlib.import_module(f"sandberth.{package}").__path__
    for module in pkgutil.walk_packages(path, f"sandberth.{package}."):
        importlib.import_module(module.name)
"""
RUN_COMMANDS = """
import json, sys
from sandberth.cli import main
for command in json.loads(sys.argv[1]):
    sys.argv = ["sandberth", *command.split()]
    try:
        main()
    except SystemExit as end:
        print(f"{command}: exit code {end.code or 0}")
"""
COPY = """
import io, logging, pathlib
logging.basicConfig()
from sandberth.client.files import archives
unpacker = archives.Unpacker(pathlib.Path("copy").absolute())
unpacker.extract(io.BytesIO(b"".join(archives.pack(pathlib.Path("source"), "."))))
unpacker.commit()
"""


@pytest.fixture
def options(tmp_path):
    """Return subprocess options that hide Linux-only features from Python and from its child processes."""
    (tmp_path / "sitecustomize.py").write_text(WITHOUT_LINUX)
    changes = {"PYTHONPATH": tmp_path, "KUBECONFIG": tmp_path / "config", "XDG_CACHE_HOME": tmp_path, "PATH": tmp_path}
    return {"cwd": tmp_path, "env": os.environ | {name: str(value) for name, value in changes.items()}}


def python(options, *arguments, stdin=subprocess.DEVNULL):
    done = subprocess.run(
        [sys.executable, *arguments], stdin=stdin, capture_output=True, text=True, check=False, timeout=240, **options
    )
    assert done.returncode == 0, done.stderr
    assert "Error in sitecustomize" not in done.stderr
    return done


@pytest.mark.slow
def test_client_and_cli_commands_can_be_imported_without_linux_only_python_modules(options):
    python(options, "-c", IMPORT_ALL + "import sys; assert sys.modules['termios'] is None")


@pytest.mark.slow
def test_help_and_simulate_commands_run_without_linux_only_python_modules(options):
    commands = ["--help", "version --client", "simulate --duration 1 --nodes 2"]

    done = python(options, "-c", RUN_COMMANDS, json.dumps(commands))

    assert [command for command in commands if f"{command}: exit code 0" not in done.stdout] == []


@pytest.mark.slow
async def test_cli_commands_reach_the_api_server_without_linux_only_python_modules(options, tmp_path):
    commands = [
        "list",
        "top",
        "explain a",
        "what-if",
        "wait a",
        "flags",
        "logs a",
        "exec a true",
        "delete a",
        "cp a:b c",
        "dashboard --no-open",
    ]
    async with scripted_server() as server:
        (tmp_path / "config").write_text(json.dumps(a_kubeconfig(server.url)))
        for _ in range(500):
            server.answer(status(400, "BadRequest", "the scripted answer"), status=400)

        done = await asyncio.to_thread(python, options, "-c", RUN_COMMANDS, json.dumps([*commands, "doctor"]))

    assert done.stderr.count("the scripted answer") >= len(commands), done.stderr
    assert "doctor: exit code" in done.stdout


@pytest.mark.slow
def test_linux_only_commands_explain_why_they_fail_on_other_platforms(options):
    done = python(options, "-c", RUN_COMMANDS, json.dumps(["cluster up", "bench", "demo"]))

    assert done.stderr.count("Linux only") == 3, done.stderr


@pytest.mark.slow
async def test_ctrl_c_ends_a_client_command_with_exit_code_130(options, tmp_path):
    async with scripted_server() as server:
        (tmp_path / "config").write_text(json.dumps(a_kubeconfig(server.url)))
        server.requests.append(lambda _: server.hang())
        process = await asyncio.create_subprocess_exec(sys.executable, "-m", "sandberth", "logs", "a", **options)
        await server.until_seen(1)

        process.send_signal(signal.SIGINT)

        assert await process.wait() == 130


@pytest.mark.slow
def test_tty_option_is_ignored_with_a_note_if_raw_terminal_mode_is_unavailable(options):
    code = "from sandberth.cli.sandboxes.program import usable_tty; print(usable_tty(stdin=True, tty=True))"
    keyboard, terminal = pty.openpty()

    with os.fdopen(keyboard), os.fdopen(terminal):
        done = python(options, "-c", code, stdin=terminal)

    assert (done.stdout, "Windows console" in done.stderr) == ("False\n", True)


@pytest.mark.slow
def test_file_download_skips_named_pipes_if_the_operating_system_does_not_support_them(options, tmp_path):
    (tmp_path / "source").mkdir()
    (tmp_path / "source/file").write_text("content")
    os.mkfifo(tmp_path / "source/pipe")

    done = python(options, "-c", COPY)

    assert [path.read_text() for path in (tmp_path / "copy").iterdir()] == ["content"]
    assert "is a named pipe and was not copied" in done.stderr


@pytest.mark.parametrize("name", ["..\\outside", "C:outside", "file:stream", ".. ", "file.", "NUL", "com1.txt"])
def test_download_on_windows_rejects_device_names_and_backslash_paths(tmp_path, monkeypatch, name):
    monkeypatch.setattr(archives, "ON_WINDOWS", True)
    folder = tarfile.TarInfo(".")
    folder.type = tarfile.DIRTYPE
    archive = folder.tobuf() + tarfile.TarInfo("./console.txt").tobuf() + tarfile.TarInfo(f"./{name}").tobuf()

    with pytest.raises(FileError, match="not a valid file name on Windows"):
        archives.Unpacker(tmp_path / "copy").extract(io.BytesIO(archive + bytes(1024)))

    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["console.txt"]


def test_file_copy_accepts_local_paths_with_backslashes_on_windows(monkeypatch):
    monkeypatch.setattr(paths, "ON_WINDOWS", True)

    assert paths.local_path("C:\\new\\data")
    assert paths.copied_name(paths.with_slashes("C:\\new\\data\\")) == "data"
