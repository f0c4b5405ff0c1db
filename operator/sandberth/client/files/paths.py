"""Validates and normalises user-supplied paths, both local ones and those in a Sandbox."""

import os
import posixpath
import re
from pathlib import Path

from sandberth.client.errors import FileError, file_error

AnyPath = str | os.PathLike[str]
ON_WINDOWS = os.name == "nt"
_STREAM_PATH = re.compile(r"/dev/(std|fd/)|/proc/\w+/fd/")
_WINDOWS_PATH = re.compile(r"[A-Za-z]:[\\/].*|[^/]*\\[^/]*", re.DOTALL)
_SURROGATE = re.compile("[\ud800-\udfff]")  # Python decodes the bytes of a name that are not UTF-8 to these.


def remote_path(path: AnyPath) -> str:
    """Return a path that starts with /, ./ or ~/, so that no program reads it as an option."""
    text = _checked_text(path)
    if _WINDOWS_PATH.fullmatch(text):
        raise FileError(f"{text} is a Windows path; a path in a Sandbox has forward slashes, such as /tmp/data")
    if _SURROGATE.search(text):
        raise FileError(f"{text!r} is not UTF-8; copy the folder that contains it")
    if text == "~":
        return "~/"
    if text.startswith(("/", "./", "~/")):
        return text
    return f"./{text}"


def local_path(path: AnyPath) -> Path:
    """Return the absolute path, with ~ and links resolved."""
    text = _checked_text(path)
    if not ON_WINDOWS and _WINDOWS_PATH.fullmatch(text) and not os.path.lexists(text):
        raise FileError(f"{text} is a Windows path; use forward slashes, and under WSL /mnt/c/ for C:\\")
    # A path such as /dev/stdout would resolve to the file that the shell has redirected the stream to.
    if _STREAM_PATH.match(text):
        raise FileError(f"{text} is a stream; use `sandberth exec -i NAME -- cat` for pipes")
    expanded = os.path.expanduser(text)  # noqa: PTH111 - pathlib rejects names such as ~$a.docx
    return Path(os.path.realpath(expanded))


def local_source(path: AnyPath) -> Path:
    """Return the absolute path of a local file or folder. Raises FileError if it is missing or of another type."""
    local = local_path(literal_if_present(path))
    try:
        local.stat()
    except OSError as error:
        raise local_error(error, path) from error
    if not (local.is_file() or local.is_dir()):
        raise FileError(f"{path} is neither a file nor a folder")
    return local


def literal_if_present(source: AnyPath) -> str:
    """Return a local source with ./ in front, if its ~ is part of an existing name and so means no home folder."""
    text = _checked_text(source)
    return f"./{text}" if text.startswith("~") and os.path.lexists(text) else text


def download_target(source: AnyPath, destination: AnyPath) -> Path:
    """Return the absolute path that the copy of `source` gets."""
    target = local_path(destination)
    goes_into_a_folder = with_slashes(destination).endswith(("/", "/.")) or target.is_dir()
    return target / copied_name(source) if goes_into_a_folder else target


def local_error(error: OSError, path: AnyPath) -> FileError:
    # Use `os.strerror`, because on Windows `error.strerror` lacks the POSIX wording that `file_error` recognizes.
    cause = os.strerror(error.errno) if error.errno else str(error)
    return file_error(str(path), f"{path} on this machine", cause)


def with_slashes(local: AnyPath) -> str:
    return os.fspath(local).replace("\\", "/") if ON_WINDOWS else os.fspath(local)


def copied_name(source: AnyPath) -> str:
    """Return the name that a source gets inside a folder, or "." if only its contents are copied."""
    path = _checked_text(source).rstrip("/")
    name = posixpath.basename(path)
    return "." if path == "~" or name in {"", ".."} else name


def _checked_text(path: AnyPath) -> str:
    if not isinstance(path, str | os.PathLike):
        raise TypeError(f"a path must be a string or a Path, not {type(path).__name__}")
    text = os.fsdecode(path)
    if not text or "\0" in text:
        raise FileError(f"{text!r} is not a path")
    return text
