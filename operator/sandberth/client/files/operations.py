"""`AsyncFiles`: reads, writes, lists and copies the files of a Sandbox."""

import os
import posixpath
import re
import secrets
import stat
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Literal

from sandberth.client.commands.arguments import Command, Timeout, User, bytes_of, check_byte_limit, seconds_of, user_of
from sandberth.client.commands.containers import NoShell
from sandberth.client.commands.execution import MAX_OUTPUT_BYTES, Executor
from sandberth.client.errors import ExecInterrupted, FileError
from sandberth.client.files import archives, scripts
from sandberth.client.files.paths import (
    AnyPath,
    copied_name,
    download_target,
    literal_if_present,
    local_error,
    local_source,
    remote_path,
    with_slashes,
)
from sandberth.client.files.running import FileShrankError, RunningScript
from sandberth.core.errors import SandberthError

# One line of `scripts.LIST`: the mode in hexadecimal, the size, the modification time and the name.
# A slash ends the name, which may contain newlines. The time is cut to ten digits, so that it fits into a datetime.
_ENTRY = re.compile(rb"([0-9a-f]{1,4}) (\d{1,19}) (-?\d{1,10})\d* \./([^/]+)/\n")
_MAX_TRIES = 3
_MAX_DOWNLOAD_TRIES = 5
Kind = Literal["file", "folder", "link", "other"]
_KINDS: dict[int, Kind] = {stat.S_IFREG: "file", stat.S_IFDIR: "folder", stat.S_IFLNK: "link"}


@dataclass(frozen=True, slots=True)
class FileInfo:
    """One entry of a folder. `size` is in bytes, and `mode` has the permission bits."""

    name: str
    kind: Kind
    size: int
    mode: int
    modified: datetime


FileInfos = list[FileInfo]  # The alias is needed because the method `AsyncFiles.list` shadows the builtin.


class AsyncFiles:
    """The files of a Sandbox. A relative path starts at the image's working folder.

    `user` and `timeout` work as for `exec`. Calls raise FileError or one of its subclasses, and the errors of `exec`.
    """

    def __init__(self, executor: Executor, name: str, container: str) -> None:
        self._executor = executor
        self._name = name
        self._container = container

    def in_container(self, container: str) -> AsyncFiles:
        """Return an object that accesses the files of another container of the Sandbox."""
        return AsyncFiles(self._executor, self._name, container)

    async def read(
        self,
        path: AnyPath,
        *,
        encoding: str = "utf-8",
        max_bytes: int = MAX_OUTPUT_BYTES,
        user: User = None,
        timeout: Timeout = None,
    ) -> str:
        """Return a file as text, with its line ends unchanged."""
        try:
            content = await self.read_bytes(path, max_bytes=max_bytes, user=user, timeout=timeout)
            return content.decode(encoding)
        except UnicodeDecodeError as error:
            raise FileError(f"{self._name}:{path} is not {encoding} text; set encoding, or use read_bytes") from error

    async def read_bytes(
        self, path: AnyPath, *, max_bytes: int = MAX_OUTPUT_BYTES, user: User = None, timeout: Timeout = None
    ) -> bytes:
        """Return a file's content. Raises FileTooLarge beyond `max_bytes`; `download` has no limit."""
        check_byte_limit("max_bytes", max_bytes)
        return await self._output_of(scripts.READ, path, max_bytes=max_bytes, user=user, timeout=timeout)

    async def write(
        self,
        path: AnyPath,
        content: str | bytes,
        *,
        mode: int | None = None,
        user: User = None,
        timeout: Timeout = None,
    ) -> None:
        """Create or replace a file, and create missing folders. Text is UTF-8. `mode` is a number such as 0o755.

        The file changes only once all of the content has arrived.
        """
        data = bytes_of("content", content)
        if mode is not None and not _is_valid_mode(mode):
            raise FileError(f"mode must be an octal number up to 0o777, such as 0o755, not {mode!r}")
        options = _write_options(mode, len(data))
        await self._output_of(scripts.WRITE, path, *options, content=data, user=user, timeout=timeout)

    async def list(self, path: AnyPath = ".", *, user: User = None, timeout: Timeout = None) -> FileInfos:
        """Return the entries of a folder, sorted by name."""
        output = await self._output_of(scripts.LIST, path, user=user, timeout=timeout)
        infos = [_file_info(*fields) for fields in _ENTRY.findall(output)]
        return sorted(infos, key=lambda info: info.name)

    async def upload(
        self, source: AnyPath, destination: AnyPath = ".", *, user: User = None, timeout: Timeout = None
    ) -> None:
        """Copy a local file or folder into the Sandbox, as `docker cp` does. A folder needs `tar` in the image.

        The copy goes into `destination` if that is a folder or ends with "/". Otherwise it gets that name. A source
        that ends with "/." copies only the folder's contents.
        """
        local = local_source(source)
        name = copied_name(with_slashes(literal_if_present(source)))
        if local.is_dir():
            uploading = self._run_script(scripts.UPLOAD_FOLDER, destination, stdin=True, user=user, timeout=timeout)
            async with uploading as script:
                goes_into_a_folder = await script.read() == scripts.DESTINATION_IS_FOLDER
                # Otherwise the script unpacks in the destination's parent, so the copy gets the destination's name.
                root_name = name if goes_into_a_folder else posixpath.basename(destination)
                copies_only_contents = root_name == "."
                archive_root = None if copies_only_contents else f"./{root_name}"
                await script.send(archives.pack(local, archive_root))
        else:
            status = local.stat()
            mode = status.st_mode & 0o777
            modified_at = int(status.st_mtime)
            options = (*_write_options(mode, status.st_size), name, str(modified_at))
            uploading = self._run_script(scripts.WRITE, destination, *options, stdin=True, user=user, timeout=timeout)
            async with uploading as script:
                await script.send(archives.content_of(str(local), status.st_size))

    async def download(
        self, source: AnyPath, destination: AnyPath = ".", *, user: User = None, timeout: Timeout = None
    ) -> None:
        """Copy a file or folder out of the Sandbox, by the rules of `upload`. Only `destination` is written to.

        Links that lead out of the copy are left out. Existing files are replaced only once everything has arrived.
        """
        target = download_target(source, destination)
        is_new = not os.path.lexists(target)  # noqa: ASYNC240
        for tries in range(1, _MAX_DOWNLOAD_TRIES + 1):
            try:
                async with self._run_script(scripts.DOWNLOAD, source, user=user, timeout=timeout) as script:
                    await script.unpack(target, is_new=is_new)
                    return
            except FileShrankError:
                if tries == _MAX_DOWNLOAD_TRIES:
                    raise

    async def _output_of(
        self,
        script_text: str,
        path: AnyPath,
        *options: str,
        content: bytes | None = None,
        max_bytes: int = MAX_OUTPUT_BYTES,
        user: User,
        timeout: Timeout,
    ) -> bytes:
        """Run an idempotent script with `content` as its input. Retry if it was interrupted and has been killed."""
        stdin = content is not None
        tries = 0
        while True:
            tries += 1
            try:
                running = self._run_script(
                    script_text, path, *options, stdin=stdin, content=content, user=user, timeout=timeout
                )
                async with running as script:
                    return await script.read_all(max_bytes)
            except ExecInterrupted as error:
                if not error.killed or tries == _MAX_TRIES:
                    raise

    @asynccontextmanager
    async def _run_script(
        self,
        script_text: str,
        path: AnyPath,
        *options: str,
        stdin: bool = False,
        content: bytes | None = None,
        user: User,
        timeout: Timeout,
    ) -> AsyncIterator[RunningScript]:
        """Yield a running script. With `stdin`, its input is `content`, or else whatever the caller sends."""
        subject = f"{self._name}:{path}"
        command = Command(
            ("sh", "-c", script_text, "sh", remote_path(path), *options),
            self._container,
            user=user_of(user),
            timeout_seconds=seconds_of(timeout),
            stdin=stdin,
            input=content,
            purpose=f"the file call for {path}",
        )
        try:
            async with self._executor.queued(command) as process:
                is_scanning = script_text in scripts.SCANNING
                yield RunningScript(process, os.fspath(path), subject, tolerates_changes=is_scanning)
        except NoShell as error:
            raise FileError(f"{subject}: files need sh in the image, and copies also tar") from error
        except SandberthError:
            raise  # Some SandberthErrors are also OSErrors, and must not be translated as local file errors.
        except OSError as error:
            raise local_error(error, error.filename or "the copy") from error


def _is_valid_mode(mode: object) -> bool:
    return isinstance(mode, int) and 0 <= mode <= 0o777


def _write_options(mode: int | None, size: int) -> tuple[str, ...]:
    """Return the arguments that write.sh expects after the path."""
    octal_mode = "" if mode is None else f"{mode:o}"
    temporary_name = f".sandberth-input-{secrets.token_hex(8)}"
    return (octal_mode, str(size), temporary_name)


def _file_info(mode: bytes, size: bytes, modified: bytes, name: bytes) -> FileInfo:
    bits = int(mode, 16)
    return FileInfo(
        name=os.fsdecode(name),
        kind=_KINDS.get(stat.S_IFMT(bits), "other"),
        size=int(size),
        mode=stat.S_IMODE(bits),
        modified=datetime.fromtimestamp(int(modified), UTC),
    )
