"""Tests that a tar archive preserves a folder, and that unpacking never writes outside the target folder."""

import io
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sandberth import FileError
from sandberth.client.files.archives import pack, unpack
from tests.support.trees import describe, make_tree

FILE = tarfile.REGTYPE
FOLDER = tarfile.DIRTYPE
LINK = tarfile.SYMTYPE
HARD = tarfile.LNKTYPE
PATHS = st.sampled_from([".", "..", "./a", "./b", "./a/kept", "./a/..", "../kept", "./../kept", "ROOT", "ROOT/kept"])


def archive(*entries):
    content = b""
    for kind, name, link in entries:
        info = tarfile.TarInfo(name)
        info.type = kind
        info.linkname = link
        info.mode = 0o6777
        info.size = 512 if kind == FILE else 0
        content += info.tobuf(tarfile.GNU_FORMAT) + b"x" * info.size
    return content + bytes(1024)


def test_folder_is_unchanged_after_packing_it_as_tar_and_unpacking_it_even_over_an_existing_copy(tmp_path):
    source = make_tree(tmp_path / "source")
    packed = b"".join(pack(source, "."))
    expected = describe(source)

    unpack(io.BytesIO(packed), tmp_path / "copy")
    assert describe(tmp_path / "copy") == expected
    unpack(io.BytesIO(packed), tmp_path / "copy")
    copy = describe(tmp_path / "copy")
    copy["."] = expected["."]  # An existing destination keeps its own attributes.
    assert copy == expected


@pytest.mark.slow
@given(st.lists(st.tuples(st.sampled_from([FILE, FOLDER, LINK, HARD]), PATHS, PATHS), max_size=5))
@example([(LINK, "./a", ".."), (FILE, "./a/kept", "")])
@example([(LINK, "./a", ".."), (FOLDER, "./a", ""), (FILE, "./a/kept", "")])
@example([(FOLDER, "./a", ""), (LINK, "./a", ".."), (FILE, "./a/kept", "")])
@example([(LINK, "./a", "../kept"), (HARD, "./b", "./a"), (FILE, "./a", "")])
@example([(FOLDER, "./..", ""), (FILE, "./../kept", "")])
def test_unpacking_a_tar_archive_never_changes_files_outside_the_target_folder(entries):
    with tempfile.TemporaryDirectory() as folder:
        root = Path(folder, "root")
        (root / "target").mkdir(parents=True)
        (root / "kept").write_text("mine")
        before = describe(root)
        entries = [
            (kind, name.replace("ROOT", str(root)), link.replace("ROOT", str(root))) for kind, name, link in entries
        ]
        content = archive((FOLDER, ".", ""), *entries)

        with suppress(FileError, OSError):
            unpack(io.BytesIO(content), root / "target")

        del before["target"]
        assert {name: facts for name, facts in describe(root).items() if not name.startswith("target")} == before


def test_unpacking_a_tar_archive_drops_setuid_and_setgid_bits(tmp_path):
    unpack(io.BytesIO(archive((FILE, "./any", ""))), tmp_path / "file")

    assert (tmp_path / "file").stat().st_mode & 0o7777 == 0o777


@pytest.mark.parametrize(
    "content",
    [
        archive((FILE, "a", ""))[:700],
        archive((FILE, "a" * 2**21, "")),
        archive((LINK, "a", "/")),
        b"text" * 500,
        bytes(1024),
    ],
    ids=["cut", "huge header", "link", "no archive", "empty"],
)
def test_unpacking_an_invalid_tar_archive_fails_and_keeps_the_existing_destination_file(tmp_path, content):
    (tmp_path / "file").write_text("old")

    with pytest.raises(FileError):
        unpack(io.BytesIO(content), tmp_path / "file")

    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
