"""A file call that is interrupted leaves the old file or the whole new one, in real shells."""

import asyncio
import sys

import pytest

from sandberth import ExecInterrupted, FileError
from tests.unit.client.local_node import cut_at, local_sandbox

pytestmark = [pytest.mark.skipif(sys.platform != "linux", reason="the wrapper reads /proc"), pytest.mark.slow]
NUMBERS = "".join(f"{number}\n" for number in range(1, 300_001))


@pytest.fixture
async def sandbox(node, store):
    async with local_sandbox(node, relayed=True) as sandbox:
        yield sandbox


def files_in(folder):
    return {file.name: file.read_text() for file in folder.iterdir()}


@pytest.mark.parametrize("exists", [False, True])
async def test_interrupted_upload_leaves_the_old_file_and_nothing_else(
    node, sandbox, tmp_path_factory, tmp_path, exists
):
    source = tmp_path_factory.mktemp("local") / "source"
    source.write_bytes(bytes(1_000_000) + b"middle" + bytes(1_000_000))
    if exists:
        (tmp_path / "file").write_text("old")

    def disconnect_in_the_middle(data):
        if b"middle" not in data:
            return True
        node.relay.disconnect()
        return False

    node.before_input = disconnect_in_the_middle

    with pytest.raises(ExecInterrupted):
        await sandbox.files.upload(source, "file")

    assert files_in(tmp_path) == ({"file": "old"} if exists else {})


async def test_interrupted_write_is_repeated_and_keeps_the_links_of_the_file(node, sandbox, tmp_path):
    (tmp_path / "file").write_text("old")
    (tmp_path / "hard").hardlink_to(tmp_path / "file")
    (tmp_path / "soft").symlink_to("file")
    cut_at(node, b"200000\n200001", is_delivered=False)

    await sandbox.files.write("soft", NUMBERS)

    assert files_in(tmp_path) == {"file": NUMBERS, "hard": NUMBERS, "soft": NUMBERS}


async def test_file_is_replaced_completely_if_the_call_is_cancelled_during_the_copy(sandbox, tmp_path):
    (tmp_path / "file").write_text("old")
    content = bytes(100_000_000)
    writing = asyncio.create_task(sandbox.files.write("file", content))
    while (tmp_path / "file").stat().st_size == len("old"):  # noqa: ASYNC110
        await asyncio.sleep(0.001)

    writing.cancel()
    await asyncio.wait([writing])

    assert [file.read_bytes() == content for file in tmp_path.iterdir()] == [True]


async def test_write_that_runs_out_of_space_leaves_the_old_file(node, sandbox, tmp_path):
    node.shell = ["prlimit", "--fsize=100000", *node.shell]
    (tmp_path / "file").write_text("old")

    with pytest.raises(FileError):
        await sandbox.files.write("file", NUMBERS)

    assert files_in(tmp_path) == {"file": "old"}
