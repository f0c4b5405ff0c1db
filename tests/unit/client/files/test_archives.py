"""Tests that a tar archive preserves a folder, and that unpacking never writes outside the target folder."""

import io
import os
import tarfile
import tempfile
from contextlib import suppress
from pathlib import Path

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from sandberth import FileError
from sandberth.client.files.archives import Unpacker, pack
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


def unpack(stream, target):
    unpacker = Unpacker(target)
    unpacker.extract(stream)
    unpacker.commit()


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
        assert all(
            Path(os.path.realpath(path)).is_relative_to(root.resolve() / "target") for path in root.glob("target/*")
        )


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


def test_archive_that_is_cut_off_leaves_the_links_that_have_arrived_in_private_folders(tmp_path):
    content = archive((FOLDER, ".", ""), (LINK, "./inside", "a"), (LINK, "./outside", "../a"), (FILE, "./a", ""))
    unpacker = Unpacker(tmp_path / "copy")

    with pytest.raises(FileError):
        unpacker.extract(io.BytesIO(content[:-1200]))
    unpacker.discard()

    assert [path.name for path in (tmp_path / "copy").iterdir()] == ["inside"]
    assert (tmp_path / "copy").stat().st_mode & 0o777 == 0o700


def test_hard_link_to_a_symlink_is_judged_in_its_own_folder(tmp_path):
    entries = [
        (FOLDER, ".", ""),
        (FOLDER, "./a", ""),
        (LINK, "./a/inside", "../key"),
        (HARD, "./outside", "./a/inside"),
    ]

    unpack(io.BytesIO(archive(*entries)), tmp_path / "copy")

    assert [path.name for path in tmp_path.rglob("*") if path.is_symlink()] == ["inside"]


def test_users_own_link_stays_but_no_new_link_leads_through_it(tmp_path):
    (tmp_path / "python").symlink_to("/usr/bin/python3")
    entries = [(FOLDER, ".", ""), (LINK, "./result", "python"), (LINK, "./python", "/usr/bin/python3")]

    unpack(io.BytesIO(archive(*entries)), tmp_path)

    assert [path.name for path in tmp_path.iterdir()] == ["python"]


def test_chain_of_links_that_is_too_long_to_follow_does_not_hide_one_that_leads_out(tmp_path):
    (tmp_path / "python").symlink_to("/usr/bin/python3")
    chain = [(LINK, f"./{number}", str(number + 1)) for number in range(1100)]

    unpack(io.BytesIO(archive((FOLDER, ".", ""), *chain, (LINK, "./result", "python"))), tmp_path)

    assert not (tmp_path / "result").is_symlink()
