"""Encodes and decodes the messages of Kubernetes' channel.k8s.io protocols for exec and attach. It does no I/O.

Each message of the websocket is a channel number and its bytes. Version 5 can close one channel, so that a program sees
the end of its input; version 4 cannot.
Source: https://kubernetes.io/docs/reference/generated/kubernetes-api/ and k8s.io/apimachinery/pkg/util/remotecommand.
"""

import re
from collections.abc import Iterator, Sequence
from enum import IntEnum
from typing import Any, Final

import msgspec

from sandberth.client.errors import ExecError

V5: Final = "v5.channel.k8s.io"
V4: Final = "v4.channel.k8s.io"
PROTOCOLS: Final = (V5, V4)
NOT_FOUND_EXIT_CODE = 127  # Shells also exit with 127 when a command is not found.
NOT_EXECUTABLE_EXIT_CODE = 126
_MAX_CHUNK_BYTES = 32_768
_CLOSE_SIGNAL = 255


class Channel(IntEnum):
    """The channel number, which is the first byte of each websocket message of an exec or attach connection."""

    STDIN = 0
    STDOUT = 1
    STDERR = 2
    ERROR = 3  # This channel carries one Kubernetes Status object, with the exit code, when the command ends.
    RESIZE = 4


class NotStarted(ExecError):  # noqa: N818
    """The container runtime could not start the command. `exit_code` follows shell conventions."""

    def __init__(self, message: str, exit_code: int) -> None:
        super().__init__(message)
        self.exit_code = exit_code


def query_of(command: Sequence[str], container: str, *, stdin: bool, tty: bool = False) -> list[tuple[str, str]]:
    """Return the query parameters of an exec or attach request. With a terminal, stderr is merged into stdout."""
    query = [("command", word) for word in command]
    if container:
        query.append(("container", container))
    query.append(("stdout", "true"))
    if tty:
        query.append(("tty", "true"))
    else:
        query.append(("stderr", "true"))
    if stdin:
        query.append(("stdin", "true"))
    return query


def input_messages(data: bytes) -> Iterator[bytes]:
    for start in range(0, len(data), _MAX_CHUNK_BYTES):
        yield bytes([Channel.STDIN]) + data[start : start + _MAX_CHUNK_BYTES]


def end_of_input() -> bytes:
    """Return the websocket message that closes stdin. Only protocol version 5 supports it."""
    return bytes([_CLOSE_SIGNAL, Channel.STDIN])


def resize(columns: int, rows: int) -> bytes:
    return bytes([Channel.RESIZE]) + msgspec.json.encode({"Width": columns, "Height": rows})


def exit_code_of(content: bytes) -> int:
    """Return the exit code from the Status on the error channel.

    Raises NotStarted for a command that could not be started, and ExecError for any other failure.
    """
    try:
        status = msgspec.json.decode(content, type=dict[str, Any])
    except msgspec.MsgspecError as error:
        raise ExecError(f"the exit status of the command cannot be read: {content[:200]!r}") from error
    if status.get("status") == "Success":
        return 0
    if (code := _nonzero_exit_code(status)) is not None:
        return code
    message = str(status.get("message") or "no message")
    if code := start_error_code(message):
        raise NotStarted(message, code)
    raise ExecError(message)


def _nonzero_exit_code(status: dict[str, Any]) -> int | None:
    """Return the exit code in a failure Status, or None if the failure is not the command's own exit."""
    details = status.get("details") or {}
    causes = details.get("causes") or ()
    codes = [cause.get("message") for cause in causes if cause.get("reason") == "ExitCode"]
    if status.get("reason") != "NonZeroExitCode" or not codes:
        return None
    is_number = str(codes[0]).lstrip("-").isdigit()
    return int(codes[0]) if is_number else None


def describe_shell_exit(content: bytes) -> str:
    """Return why a shell ended unexpectedly, from the Status on the error channel."""
    try:
        exit_code = exit_code_of(content)
    except ExecError as error:
        return str(error)
    if exit_code == 0:
        return "a process killed the helpers around it, or the connection to its node broke, as when a kubelet restarts"
    return f"the shell around it ended with exit code {exit_code}, perhaps because it was killed"


def cannot_start_program(program: str, message: str) -> bool:
    """Return whether a message of the container runtime says that it cannot start this program."""
    # The runtimes runc, crun, youki and gVisor each quote the program's name differently.
    is_named = re.search(rf"""["'` ]{re.escape(program)}["'`:\\]""", message) is not None
    return is_named and start_error_code(message.lower()) is not None


def start_error_code(message: str) -> int | None:
    """Return a shell's exit code for the runtime's message about a program that cannot start, else None."""
    is_not_in_path = "executable file" in message and "not found" in message
    if is_not_in_path or "no such file or directory" in message:
        return NOT_FOUND_EXIT_CODE
    if "permission denied" in message or "exec format error" in message or "is a directory" in message:
        return NOT_EXECUTABLE_EXIT_CODE
    return None
