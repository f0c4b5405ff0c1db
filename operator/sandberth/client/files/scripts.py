"""The shell scripts behind the file calls, and the exchange of data with them.

A script gets a path as $1 and then its options, so that no path is ever read as code. It fails with the system's own
words for the cause, from which the client chooses the class of the error.
"""

import asyncio
import io
import re
import socket
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Final

from sandberth.client.background import in_thread
from sandberth.client.commands.execution import MAX_OUTPUT_BYTES
from sandberth.client.commands.process import AsyncProcess
from sandberth.client.commands.wrapper import PROTECTED_MARK_KIB
from sandberth.client.errors import ExecInterrupted, FileTooLarge, file_error
from sandberth.client.files import archives
from sandberth.client.shellfiles import script_of
from sandberth.client.tasks import cancel

# The limit on a file operation's error output. It is large enough for a message that repeats a long path.
_ERROR_BYTES = 20_000
_SHOWN_CHARACTERS = 1_000
_SHELL_PREFIX = re.compile(r"^sh: (line )?(\d+: )?")
# Opening a named pipe, or reading a device such as a terminal, could block for ever, so `is_file` rejects them.
_COMMON = """export LC_ALL=C
fail() { echo "$1" >&2; exit 1; }
need() { for program; do command -v $program >/dev/null || fail "the image has no $program$instead"; done; }
exists() { [ -e "$path" ] || { ls -dL "$path" 2>&1 | grep -e denied -e 'Not a d' >&2 && exit 1; fail "$missing"; }; }
is_file() {
  [ -d "$path" ] && fail "Is a directory"
  case $path in /dev/null | /dev/zero | /dev/full | /dev/random | /dev/urandom) return;; esac
  [ -f "$path" ] || [ ! -e "$path" ] || fail "it is a pipe, socket or device, and not a file"
}
make_folder() {
  parent=$1
  while [ ! -e "$parent" ] && [ "$parent" != "${parent%/*}" ]; do parent=${parent%/*}; done
  [ -d "$parent/" ] || fail "$parent: Not a directory"
  [ -d "$1/" ] || mkdir -p "$1/" || exit
}
enter() { [ -x "$1" ] || fail "Permission denied"; cd "$1" || exit; }
case $1 in "~/"*) path=$HOME/${1#??};; *) path=$1;; esac
instead= missing="No such file or directory"
"""
_TAR = _COMMON + 'instead="; install it there, or use files.read and files.write of the Python client"; need tar; '
READ: Final = _COMMON + 'need cat; exists; is_file; exec cat "$path"'
LIST: Final = f"""{_COMMON}need find stat; exists; [ -d "$path" ] || fail "it is not a folder: Not a directory"
enter "$path"; exec find . -mindepth 1 -maxdepth 1 -exec stat -c '%f %s %Y %n/' {{}} +"""
WRITE: Final = f"{_COMMON}protected_mark={PROTECTED_MARK_KIB}\n{script_of('files/write.sh')}"
DOWNLOAD: Final = f"""{_TAR}exists; if [ -d "$path" ]; then enter "$path"; exec tar -cf - .
else enter "${{path%/*}}/"; exec tar -chf - "./${{path##*/}}"; fi"""
# When this script is ready for input, it prints "d" if the destination is a folder, and "." otherwise. The option
# --keep-directory-symlink stops GNU tar from replacing a symlink such as /bin with a folder.
UPLOAD_FOLDER: Final = f"""{_TAR}links=--keep-directory-symlink; tar $links --version >/dev/null 2>&1 || links=
case $path in */|*/.) make_folder "$path";; esac
if [ -d "$path" ]; then enter "$path"; printf d
elif [ -e "$path" ]; then fail "a folder cannot replace a file: Not a directory"
else make_folder "${{path%/*}}"; enter "${{path%/*}}/"; printf .
fi; exec tar $links -xpof -"""


class RunningScript:
    def __init__(self, process: AsyncProcess, path: str, subject: str) -> None:
        self._path = path
        self._process = process
        self._subject = subject
        self._errors = b""

    async def read(self) -> bytes:
        """Return the script's next chunk of stdout, or b"" once it has ended. Raises FileError if the script fails."""
        async for chunk in self._process:
            if chunk.stream == "stdout":
                return chunk.data
            self._errors = (self._errors + chunk.data)[:_ERROR_BYTES]
        if exit_code := await self._process.wait():
            said = _SHELL_PREFIX.sub("", self._errors.decode("utf-8", "replace")).strip()
            raise file_error(self._path, self._subject, _shortened(said) or f"exit code {exit_code}")
        return b""

    async def read_all(self, max_bytes: int) -> bytes:
        """Return the script's remaining stdout. Raises FileTooLarge beyond `max_bytes`."""
        content = bytearray()
        while data := await self.read():
            content += data
            if len(content) > max_bytes:
                raise FileTooLarge(f"{self._subject} has more than {max_bytes} bytes; use download")
        return bytes(content)

    async def send(self, blocks: Iterator[bytes]) -> None:
        """Write blocks to the script's stdin, and wait for its end. Sending stops early if the script ends."""

        async def feed() -> None:
            # Ignore an interrupted write, because the task that reads the script's output raises a more specific error.
            with suppress(ExecInterrupted):
                while block := await in_thread(next, blocks, b""):
                    await self._process.write(block)
                await self._process.close_stdin()

        tasks = asyncio.create_task(feed()), asyncio.create_task(self.read_all(_ERROR_BYTES))
        feeding, reading = tasks
        try:
            await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
            if not reading.done():
                await feeding
            await reading
        finally:
            await cancel(*tasks)

    async def unpack(self, target: Path) -> None:
        """Unpack the script's tar output to `target` in a thread. A slow disk throttles the script."""
        data = await self.read()
        ours, theirs = socket.socketpair()
        ours.setblocking(False)

        def unpack() -> None:
            with theirs, io.BufferedReader(theirs.makefile("rb", buffering=0), 2**18) as stream:
                archives.unpack(stream, target)

        unpacking = asyncio.create_task(in_thread(unpack))
        try:
            # Sending fails if the unpacking thread has ended and closed its socket. `await unpacking` then raises the
            # thread's error, if any.
            with ours, suppress(ConnectionError):
                while data:
                    await asyncio.get_running_loop().sock_sendall(ours, data)
                    data = await self.read()
        finally:
            await asyncio.gather(unpacking, return_exceptions=True)
        await unpacking
        await self.read_all(MAX_OUTPUT_BYTES)


def _shortened(said: str) -> str:
    """Return the start of a long message, up to the end of a line, because the cause stands there."""
    end = said.find("\n", _SHOWN_CHARACTERS)
    return said if end < 0 else said[:end]
