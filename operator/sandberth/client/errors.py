"""Errors of the Python client, with fields for programs and messages that name the fix.

SandberthError
+-- SandboxError             about one Sandbox: name, namespace, reason, message
|   +-- SandboxFailed        it ended as Failed
|   +-- SandboxTimeout       a wait timed out (also a TimeoutError)
|   |   +-- SandboxNotPlaced     it has no node; `rejected` counts the nodes by reason
|   |   +-- SandboxNotReady      it has a node but is not ready
|   +-- SandboxNotRunning    exec and logs need a container that has started
|   +-- SandboxNotFound      it does not exist (also a LookupError)
|   +-- InvalidSandbox       invalid arguments or spec; `fields` names each field (also a ValueError)
+-- ExecError                a command
|   +-- CommandFailed        non-zero exit code, and `check` was set
|   +-- ExecTimeout          it timed out; see `killed` (also a TimeoutError)
|   +-- OutputTooLarge       it exceeded the output limit
|   +-- UserUnavailable      it did not start, because it cannot run as `user`
|   +-- CwdUnavailable       it did not start, because it cannot enter `cwd`
|   +-- ExecInterrupted      the result is unknown, for example because the connection broke
|       +-- SandboxEnded         the Sandbox or its container ended meanwhile (also a SandboxNotRunning)
|       +-- WrapperKilled        something in the Sandbox killed or stopped the processes that report its result
+-- FileError                a file cannot be read, written or copied
|   +-- FileNotFound         the path does not exist (also a FileNotFoundError and a LookupError)
|   +-- IsADirectory         a file was expected (also an IsADirectoryError)
|   +-- NotADirectory        a folder was expected (also a NotADirectoryError)
|   +-- PermissionDenied     the user may not do that (also a PermissionError)
|   +-- FileTooLarge         it exceeds a limit (also an OutputTooLarge and an OSError)
+-- PortError                a port number is invalid, or the local port is not available
+-- ApiError                 any other response of the API server (kube/api/errors.py)
|   +-- Forbidden            `verb` and `resource` are not allowed here
|   +-- AlreadyExists        another object has the name
|   +-- NotServed            the cluster lacks the Sandbox CRD
+-- Unreachable              no response (kube/api/errors.py)
"""

import errno
import re
from collections.abc import Mapping
from typing import Self

from sandberth.core.errors import SandberthError
from sandberth.kube.api.errors import ApiError
from sandberth.kube.phrases import is_quota_uncounted

_LACKS_ROLE_FOR_SANDBOXES = re.compile(r'cannot \w+ resource "sandboxes"')
_MAX_OUTPUT_SHOWN = 2_000


class SandboxError(SandberthError):
    """An error about one Sandbox. `reason` is a stable condition reason, or ""."""

    def __init__(self, namespace: str, name: str, text: str, *, reason: str = "", message: str = "") -> None:
        super().__init__(f"Sandbox {namespace}/{name} {text}")
        self.namespace = namespace
        self.name = name
        self.reason = reason
        self.message = message


class SandboxFailed(SandboxError):  # noqa: N818 - Public exception names omit the suffix Error.
    """The Sandbox failed or ended before use. `reason` and `message` come from its Finished condition."""


class SandboxTimeout(SandboxError, TimeoutError):  # noqa: N818
    """A wait timed out. The Sandbox is unchanged."""


class SandboxNotPlaced(SandboxTimeout):
    """The Sandbox has no node. `reason` and `message` come from its Placed condition.

    `rejected` counts the nodes that the last decision rejected, by reason.
    """

    def __init__(
        self,
        namespace: str,
        name: str,
        text: str,
        *,
        reason: str = "",
        message: str = "",
        rejected: Mapping[str, int] | None = None,
    ) -> None:
        super().__init__(namespace, name, text, reason=reason, message=message)
        self.rejected: Mapping[str, int] = rejected or {}


class SandboxNotReady(SandboxTimeout):
    """The Sandbox has a node but is not ready. `reason` and `message` come from its Ready condition."""


class SandboxNotRunning(SandboxError):  # noqa: N818
    """The container has not started or has ended, so exec or logs are unavailable."""


class SandboxNotFound(SandboxError, LookupError):  # noqa: N818
    """The Sandbox does not exist, or was deleted during the call."""


class InvalidSandbox(SandboxError, ValueError):  # noqa: N818
    """The Sandbox is invalid. `fields` maps each invalid field's path to its error."""

    def __init__(self, namespace: str, name: str, fields: Mapping[str, str]) -> None:
        text = "; ".join(f"{field}: {message}" if field else message for field, message in fields.items())
        super().__init__(namespace, name, f"is not valid: {text}", reason="Invalid", message=text)
        self.fields = dict(fields)


class ExecError(SandberthError):
    """A command could not be run, or its result is unknown. `exec` sets the output that had arrived until then."""

    stdout: str = ""
    stderr: str = ""


class CommandFailed(ExecError):  # noqa: N818
    """A command ended with a non-zero exit code."""

    def __init__(
        self, command: tuple[str, ...], exit_code: int, stdout: str, stderr: str, out_of_memory: str | None = None
    ) -> None:
        message = f"{command[0]} ended with exit code {exit_code}"
        output = (stderr or stdout).strip()
        if output:
            message += f": {output[-_MAX_OUTPUT_SHOWN:]}"
        super().__init__(message)
        self.command = command
        self.exit_code = exit_code
        self.stdout = stdout
        self.stderr = stderr
        self.out_of_memory = out_of_memory


class ExecTimeout(ExecError, TimeoutError):  # noqa: N818
    """A command timed out. If `killed` is False, the kill is unconfirmed and the command may still be running."""

    def __init__(self, command: tuple[str, ...], seconds: float, *, killed: bool, shares_cpu: bool = False) -> None:
        fate = "was killed" if killed else "may still be running in the Sandbox"
        text = f"{command[0]} did not end within {seconds:g} s and {fate}"
        if shares_cpu:
            text += "; the Sandbox shares its CPU, so busy neighbours may have slowed it down"
            text += " (see minCpu in docs/sizing.md)"
        super().__init__(text)
        self.command = command
        self.seconds = seconds
        self.killed = killed


class OutputTooLarge(ExecError):  # noqa: N818
    """A command exceeded the output limit. It was killed if possible."""


class UserUnavailable(ExecError):  # noqa: N818
    """The command did not start: its user does not exist, or the container cannot switch users."""


class CwdUnavailable(ExecError):  # noqa: N818
    """The command did not start: its working folder does not exist or cannot be entered."""


class ExecInterrupted(ExecError):  # noqa: N818
    """The command's result is unknown. It may have had effects, and unless `killed` is set it may still run."""

    killed = False

    @classmethod
    def with_fate(cls, symptom: str, *, killed: bool) -> Self:
        """Return an error whose message says what went wrong, and what has become of the command."""
        fate = "it was killed" if killed else "it may still be running in the Sandbox"
        error = cls(f"{symptom}; {fate}")
        error.killed = killed
        return error


class WrapperKilled(ExecInterrupted):
    """The command has no result, because something in its running container killed or stopped the wrapper's processes.

    That is usually the command itself, as with `kill -9 0`. It is not an outage.
    """


class SandboxEnded(SandboxNotRunning, ExecInterrupted):
    """The Sandbox or its container ended during a command or a file call. `reason` and `message` say why."""


class FileError(SandberthError):
    """A file cannot be read, written or copied. The message names the path and the cause."""

    def __str__(self) -> str:
        # Bypass `OSError.__str__`, which in subclasses would show errno and strerror instead of the message.
        return Exception.__str__(self)


class FileNotFound(FileError, FileNotFoundError, LookupError):  # noqa: N818
    """The path does not exist."""

    errno = errno.ENOENT


class IsADirectory(FileError, IsADirectoryError):  # noqa: N818
    """The path is a folder, and a file was expected."""

    errno = errno.EISDIR


class NotADirectory(FileError, NotADirectoryError):  # noqa: N818
    """The path, or a part of it, is a file, and a folder was expected."""

    errno = errno.ENOTDIR


class PermissionDenied(FileError, PermissionError):  # noqa: N818
    """The user may not access the path, or its file system is read-only."""

    errno = errno.EACCES


class FileTooLarge(FileError, OutputTooLarge, OSError):  # noqa: N818
    """The file is larger than `max_bytes`, or than its file system allows."""

    errno = errno.EFBIG


class PortError(SandberthError):
    """A port number is invalid, or the local port is not available."""


class Forbidden(ApiError):  # noqa: N818
    """The API server denied the request. A Role must allow `verb` on `resource` in `namespace`."""

    def __init__(self, error: ApiError, verb: str, resource: str, namespace: str) -> None:
        message = f"{verb} {resource} in namespace {namespace} is not allowed: {error.message}"
        lacks_role = _LACKS_ROLE_FOR_SANDBOXES.search(error.message) is not None  # A quota is also Forbidden.
        if lacks_role:
            message += (
                ". Is that the right namespace? Choose another with Client(namespace=NAME), or with "
                "`kubectl config set-context --current --namespace=NAME`"
            )
        elif is_quota_uncounted(error.message):
            message += ". Kubernetes has yet to count this quota, which takes up to five minutes after an installation"
        super().__init__(error.status, error.reason, message, details=error.details)
        self.verb = verb
        self.resource = resource
        self.namespace = namespace


class AlreadyExists(ApiError):  # noqa: N818
    """A Sandbox with that name exists, and this call did not create it."""

    def __init__(self, error: ApiError, namespace: str, name: str) -> None:
        message = f"Sandbox {namespace}/{name} already exists; omit the name to generate one"
        super().__init__(error.status, error.reason, message, details=error.details)
        self.namespace = namespace
        self.name = name


class NotServed(ApiError):  # noqa: N818
    """The cluster does not serve the Sandbox CRD."""

    def __init__(self, error: ApiError, server: str) -> None:
        message = f"{server} serves no Sandboxes (sandberth.dev/v1alpha1): is Sandberth installed there?"
        super().__init__(error.status, error.reason, message, details=error.details)


_FILE_ERRORS: dict[str, type[FileError]] = {
    "No such file or directory": FileNotFound,
    "Is a directory": IsADirectory,
    "Not a directory": NotADirectory,
    "Permission denied": PermissionDenied,
    "Operation not permitted": PermissionDenied,
    "Read-only file system": PermissionDenied,
    "File too large": FileTooLarge,
}


def file_error(path: str, subject: str, output: str) -> FileError:
    """Return the error for a program's or the system's message about a file.

    The class depends on the first line that ends in a known `strerror` text, as in "cat: x: Permission denied".
    """
    suffixes = (line.rpartition(": ")[2] for line in output.splitlines())
    cause = next((suffix for suffix in suffixes if suffix in _FILE_ERRORS), "")
    error_class = _FILE_ERRORS.get(cause, FileError)
    error = error_class(f"{subject}: {output}")
    if isinstance(error, OSError):
        error.filename = path
        error.strerror = cause
    return error
