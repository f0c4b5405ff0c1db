"""Builds a folder with the kinds of files that a copy can get wrong, and describes folders so they can be compared."""

import hashlib
import os
import stat

NAMES = ["a b", "данные 数据 🙂", "-rf", "it's $(id) *", "new\nline", "back\\slash", "a:b", "x" * 255, "latin\udce9"]


def make_tree(root):
    (root / "empty folder").mkdir(parents=True)
    (root / "sub/deep").mkdir(parents=True)
    for name in NAMES:
        (root / "sub" / name).write_bytes(os.fsencode(name) + b"\r\n\0")
    (root / "large").write_bytes(bytes(range(251)) * 12_000)
    for name, mode in (("program", 0o755), ("secret", 0o600), ("shared", 0o666), ("sub/deep/fixed", 0o444)):
        (root / name).touch()
        (root / name).chmod(mode)
    (root / "relative").symlink_to("./sub//a b")
    (root / "sub/deep/dangling").symlink_to("../../nonesuch")
    (root / "second name").hardlink_to(root / "large")
    os.mkfifo(root / "pipe")
    os.utime(root / "large", (1e9, 1e9))
    (root / "sub/deep").chmod(0o555)
    return root


def describe(root):
    """Return, for each path, the properties that a copy must preserve."""
    found = {}
    for path in (root, *root.rglob("*")):
        info = path.lstat()
        if path.is_symlink():
            facts = os.readlink(path)  # noqa: PTH115 - the exact text
        else:
            content = path.is_file() and (info.st_nlink, hashlib.sha256(path.read_bytes()).hexdigest())
            facts = stat.filemode(info.st_mode), int(info.st_mtime), content
        found[str(path.relative_to(root))] = facts
    return found
