"""Tests file calls with unusual names and with files that change meanwhile, on GNU's and BusyBox's real tools."""
# ruff: noqa: ASYNC240 - The files are small and local.

import os
import shutil
import socket
from pathlib import Path

import pytest

from sandberth import FileError, FileNotFound, NotADirectory, PermissionDenied
from tests.unit.client.local_node import LocalNode

NAMES = ["a\\tb", "a\tb", "a\\\\b", "~", "-", "-C", "--help", "*", "[a]", "new\nline\n", "!", "(", "@a"]
CONTENT = b"x" * 2**21  # More than a pipe holds.


@pytest.fixture(params=["gnu", pytest.param("busybox", marks=pytest.mark.slow)])
def tools(request):
    """The PATH in which the real tools are."""
    return os.environ["PATH"] if request.param == "gnu" else str(request.getfixturevalue("busybox_utilities"))


@pytest.fixture
def node(tools, tmp_path, prefer_utilities, monkeypatch):
    for name in ("bin", "remote", "local"):
        (tmp_path / name).mkdir()
    # BusyBox's own sh and find may run built-in tools whatever the PATH says, and so bypass `intercept`.
    (tmp_path / "bin/sh").symlink_to("/bin/sh")
    (tmp_path / "bin/find").symlink_to(shutil.which("find"))
    prefer_utilities(f"{tmp_path}/bin:'{tools}'")
    monkeypatch.chdir(tmp_path / "local")
    monkeypatch.setenv("HOME", str(tmp_path / "home"))
    return LocalNode(["/bin/sh"], tmp_path / "remote")


@pytest.fixture
def intercept(node, tools):
    """A function that replaces a tool with a bash script, in which `real` runs the tool."""

    def replace(tool, script):
        file = node.folder.parent / "bin" / tool
        file.write_text(f'#!/bin/bash\nset -o pipefail\nreal() {{ PATH="{tools}" {tool} "$@"; }}\n{script}\n')
        file.chmod(0o755)

    return replace


def meanwhile(change):
    """Return a script that makes a change while tar is in the middle of its first file."""
    return f'real "$@" | {{ dd bs=4096 count=1 iflag=fullblock 2>/dev/null; {change}; cat; }}'


@pytest.fixture
def results(node):
    folder = node.folder / "results"
    folder.mkdir(mode=0o750)
    for name in ("log", "new\nline"):
        (folder / name).write_bytes(CONTENT)
    return folder


def contents(folder):
    return {file.name: file.read_bytes() for file in Path(folder).iterdir()}


@pytest.mark.parametrize("source", ["results/.", "results/log"])
async def test_download_of_a_growing_file_returns_its_start(sandbox, results, intercept, source):
    intercept("tar", meanwhile('for file in log new*e; do echo >>"$file"; done'))
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(os.path.relpath(results / "socket"))

    await sandbox.files.download(source)

    assert contents(".")["log"].rstrip() == CONTENT


@pytest.mark.usefixtures("results")
async def test_download_leaves_out_a_file_that_vanishes(sandbox, intercept):
    intercept("tar", meanwhile("rm ./*"))

    await sandbox.files.download("results", "copy")

    assert list(contents("copy").values()) == [CONTENT]


async def test_download_starts_again_if_a_file_shrinks(sandbox, results, intercept):
    intercept("tar", meanwhile('for file in *; do truncate -s 5 "$file"; done'))

    await sandbox.files.download("results", "copy")

    assert contents("copy") == {"log": b"xxxxx", "new\nline": b"xxxxx"}
    assert Path("copy").stat().st_mode == results.stat().st_mode


@pytest.mark.usefixtures("results")
@pytest.mark.parametrize("before", [{}, {"log": b"the last good copy"}], ids=["new", "existing"])
async def test_download_fails_and_changes_nothing_if_a_file_shrinks_in_every_try(sandbox, intercept, before):
    for name, content in before.items():
        Path(name).write_bytes(content)
    intercept("tar", f"truncate -s {len(CONTENT)} log; {meanwhile(': >log')}")

    with pytest.raises(FileError, match="shorter than its stated size"):
        await sandbox.files.download("results/log")

    assert contents(".") == before


@pytest.mark.usefixtures("results")
async def test_download_of_an_unreadable_file_gives_the_reason_and_not_its_empty_archive(sandbox, intercept):
    empty_archive = "head -c 5120 /dev/zero; sleep 0.2; head -c 5120 /dev/zero"
    intercept("tar", f"{empty_archive}; echo 'tar: log: Permission denied' >&2; exit 2")

    with pytest.raises(PermissionDenied):
        await sandbox.files.download("results/log")


@pytest.fixture
def failing_tar(intercept):
    intercept("tar", "real \"$@\"; echo 'tar: ./secret: Permission denied' >&2; exit 2")


@pytest.mark.usefixtures("failing_tar")
async def test_download_that_fails_at_its_end_keeps_inner_links_and_the_attributes_of_folders(sandbox, results):
    (results / "lib").mkdir(mode=0o755)
    (results / "lib/inside").symlink_to("../log")
    (results / "absolute").symlink_to("/etc/passwd")
    os.utime(results / "lib", (1000, 1000))

    with pytest.raises(PermissionDenied):
        await sandbox.files.download("results", "copy")

    assert Path("copy/lib/inside").readlink() == Path("../log")
    assert not Path("copy/absolute").is_symlink()
    assert Path("copy").stat().st_mode == results.stat().st_mode
    assert Path("copy/lib").stat().st_mode == (results / "lib").stat().st_mode
    assert Path("copy/lib").stat().st_mtime == 1000


@pytest.mark.usefixtures("failing_tar")
async def test_download_that_fails_at_its_end_replaces_no_file_or_link(sandbox, results):
    for name in ("was-file", "was-link"):
        (results / name).symlink_to("log")
    Path("log").write_bytes(b"old log")
    Path("was-file").write_bytes(b"old")
    Path("was-link").symlink_to("was-file")

    with pytest.raises(PermissionDenied):
        await sandbox.files.download("results/.")

    assert contents(".") == {"log": b"old log", "was-file": b"old", "was-link": b"old", "new\nline": CONTENT}


async def test_download_leaves_out_links_that_lead_out_and_warns_once(sandbox, results, caplog):
    links = {"absolute": "/etc/passwd", "up": "../key", "self": ".", "detour": "self/../key", "inside": "log"}
    for name, text in links.items():
        (results / name).symlink_to(text)

    await sandbox.files.download("results", "copy")

    assert {path.name for path in Path("copy").iterdir() if path.is_symlink()} == {"self", "inside"}
    assert sum("left out: 3" in message for message in caplog.messages) == 1


@pytest.mark.usefixtures("results")
async def test_download_fails_if_the_source_itself_vanishes(sandbox, intercept):
    intercept("tar", 'rm log; real "$@"')

    with pytest.raises(FileNotFound):
        await sandbox.files.download("results/log")


@pytest.mark.usefixtures("results")
@pytest.mark.parametrize(
    ("failure", "error"),
    # Root can read any file, so the message is made up.
    [("echo 'tar: ./secret: Permission denied' >&2; exit 1", PermissionDenied), ("exit 137", FileError)],
)
async def test_download_reports_a_failure_after_many_vanished_files(sandbox, intercept, failure, error):
    intercept("tar", f'real "$@" ./gone-{{1..1000}}; {failure}')

    with pytest.raises(error):
        await sandbox.files.download("results")


async def test_list_leaves_out_entries_that_vanish(sandbox, results, intercept):
    for name in NAMES:
        (results / f"temporary {name}").touch()
    intercept("stat", 'rm temporary*; real "$@"')

    assert [each.name for each in await sandbox.files.list("results")] == ["log", "new\nline"]
    with pytest.raises(FileNotFound):
        await sandbox.files.list("missing")


@pytest.mark.slow
@pytest.mark.parametrize("inner", ["", "file"], ids=["file", "folder"])
async def test_unusual_names_survive_upload_list_and_download(sandbox, inner):
    for name in NAMES:
        Path(name, inner).parent.mkdir(exist_ok=True)
        Path(name, inner).write_text(name)
        await sandbox.files.upload(Path(name))

    assert [each.name for each in await sandbox.files.list()] == sorted(NAMES)
    for name in NAMES:
        await sandbox.files.download(f"./{name}", "back/")
        assert Path("back", name, inner).read_text() == name


async def test_error_keeps_its_class_if_the_path_has_a_backslash(sandbox, node):
    (node.folder / "a\\c").touch()

    with pytest.raises(NotADirectory):
        await sandbox.files.write("./a\\c/file", "")


async def test_parent_of_a_link_is_the_parent_of_its_target(sandbox, node):
    (node.folder / "outer/inner").mkdir(parents=True)
    (node.folder / "link").symlink_to("outer/inner")

    assert [each.name for each in await sandbox.files.list("link/..")] == ["inner"]
