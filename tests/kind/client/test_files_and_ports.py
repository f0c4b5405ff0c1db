"""Tests copying files to and from Sandboxes, and forwarding their ports, on real kubelets."""

import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from sandberth import FileError, FileNotFound, OutputTooLarge, PortError
from tests.kind.driver import IMAGE
from tests.kind.programs import ECHO
from tests.long.gvisor.node import UNDER_GVISOR
from tests.support.trees import NAMES, describe, make_tree


@pytest.fixture
def sandbox(client):
    with client.open(IMAGE) as sandbox:
        yield sandbox


@pytest.mark.smoke
def test_folder_is_unchanged_after_upload_to_a_sandbox_and_download(sandbox, tmp_path):
    source = make_tree(tmp_path / "мои files")

    sandbox.files.upload(source, "/tmp")
    sandbox.files.download("/tmp/мои files", tmp_path / "new/back")

    assert describe(tmp_path / "new/back") == describe(source)
    assert [each.name for each in sandbox.files.list("/tmp/мои files/sub")] == sorted([*NAMES, "deep"])
    listed = {each.name: each for each in sandbox.files.list("/tmp/мои files")}
    assert (listed["program"].mode, listed["relative"].kind, listed["sub"].kind) == (0o755, "link", "folder")
    assert (listed["large"].size, listed["large"].modified.timestamp()) == (3_012_000, 1e9)
    assert sandbox.files.list("/tmp/мои files/empty folder") == []


def test_copy_destinations_follow_the_rules_of_docker_cp(sandbox, tmp_path):
    (tmp_path / "d").mkdir()
    (tmp_path / "d/f").write_text("x")
    sandbox.files.write("/tmp/d/f", "x")
    rules = [("d/f", "1", "1"), ("d/f", "2/", "2/f"), ("d", "3", "3/f"), ("d/", "3", "3/d/f"), ("d/.", ".", "f")]

    for source, destination, expected in rules:
        sandbox.files.upload(f"{tmp_path}/{source}", f"/tmp/{destination}")
        sandbox.files.download(f"/tmp/{source}", f"{tmp_path}/{destination}")
        assert sandbox.files.read(f"/tmp/{expected}") == (tmp_path / expected).read_text() == "x"
    sandbox.exec(["ln", "-s", "/dev/shm", "/tmp/2/d"], check=True)
    sandbox.files.upload(tmp_path / "d", "/tmp/2")
    assert sandbox.files.read("/dev/shm/f") == "x", "the link to a folder must not be replaced"
    with pytest.raises(FileError, match="a folder cannot replace a file"):
        sandbox.files.upload(tmp_path / "d", "/tmp/1")
    with pytest.raises(FileError, match="cannot replace the file"):
        sandbox.files.download("/tmp/d", tmp_path / "1")


def test_files_written_to_a_sandbox_keep_their_names_contents_and_modes(sandbox, tmp_path):
    for name in NAMES[:-1]:
        sandbox.files.write(f"/tmp/new/{name}", f"{name}\r\n", mode=0o750)
        sandbox.files.download(f"/tmp/new/{name}", tmp_path)
        assert (tmp_path / name).read_bytes().decode() == f"{name}\r\n"
        assert (tmp_path / name).stat().st_mode & 0o777 == 0o750
    sandbox.files.write("/tmp/new/-rf", b"")
    assert sandbox.files.read_bytes("/tmp/new/-rf") == b""


def test_failed_file_operations_raise_errors_that_name_the_cause(sandbox, tmp_path):
    (tmp_path / "large").write_bytes(bytes(8_000_000))
    files = sandbox.files

    for kind, cause, call in [
        (FileNotFound, "/tmp/none: No such file", lambda: files.read("/tmp/none")),
        (FileNotFound, "/tmp/none: No such file", lambda: files.download("/tmp/none", tmp_path / "none")),
        (FileNotFound, "on this machine: No such file", lambda: files.upload(tmp_path / "none", "/tmp")),
        (FileError, "Permission denied", lambda: files.upload(tmp_path / "large", "/etc")),
        (FileError, "Permission denied", lambda: files.write("/etc/new", bytes(8_000_000))),
        (FileError, "No space left", lambda: files.write("/dev/full", bytes(8_000_000))),
        (FileError, "Is a directory", lambda: files.read("/tmp")),
        (FileError, "not a folder", lambda: files.list("/bin/sh")),
        (FileError, "use read_bytes", lambda: files.read("/bin/sh")),
        (FileError, "Windows path", lambda: files.read("C:\\data")),
        (FileError, "such as 0o755", lambda: files.write("/tmp/a", "", mode=755)),
        (OutputTooLarge, "use download", lambda: files.read_bytes("/dev/zero", max_bytes=100_000)),
    ]:
        with pytest.raises(kind, match=cause):
            call()


def test_image_without_tar_supports_file_read_and_write_but_fails_upload_and_download_clearly(client, tmp_path):
    with client.open(IMAGE, run_as="AlwaysRoot") as sandbox:
        sandbox.exec(["rm", "/usr/bin/tar"], check=True)

        sandbox.files.write("/tmp/a", "text")

        assert sandbox.files.read("/tmp/a") == "text"
        with pytest.raises(FileError, match="the image has no tar"):
            sandbox.files.upload(tmp_path, "/tmp")
        with pytest.raises(FileError, match="the image has no tar"):
            sandbox.files.download("/tmp/a", tmp_path)


@pytest.mark.smoke
@pytest.mark.skipif(UNDER_GVISOR, reason="test_untrusted_code.py tests the error under gVisor")
def test_forwarded_port_carries_connections_until_the_sandbox_is_deleted(sandbox, caplog):
    address = sandbox.port(8080)

    def echo(data):
        with socket.create_connection(address, timeout=60) as connection, connection.makefile("rb") as answer:
            connection.sendall(b"%d\n%s" % (len(data), data))
            return answer.read()

    with socket.create_connection(address, timeout=60) as early:
        assert early.recv(1) == b""
    assert "no program listens there" in caplog.text
    with sandbox.process(["python3", "-c", ECHO]) as server, ThreadPoolExecutor(4) as threads:
        next(iter(server))
        sent = [bytes(range(number, 256)) * 5000 for number in range(4)]
        assert list(threads.map(echo, sent)) == sent
        unread = socket.create_connection(address, timeout=60)
        unread.sendall(b"20000000\n" + bytes(20_000_000))
        unread.recv(1)
    assert sandbox.port(8080) == address
    with pytest.raises(PortError, match="already in use"):
        sandbox.port(80, local_port=address.port)
    with unread:
        sandbox.delete()
    with pytest.raises(ConnectionRefusedError):
        echo(b"")
