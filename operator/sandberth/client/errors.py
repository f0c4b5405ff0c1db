"""What the Python client raises, each with what a program needs to decide and a person to mend it.

SandberthError
+-- SandboxError             about one Sandbox: name, namespace, reason, message
|   +-- SandboxFailed        it ended as Failed
|   +-- SandboxTimeout       what was waited for did not come in time (also a TimeoutError)
|   |   +-- SandboxNotPlaced     it has no node; `rejected` counts the nodes by reason
|   |   +-- SandboxNotReady      it has one, and is not ready there
|   +-- SandboxNotRunning    exec and logs need a container that has started
|   +-- SandboxNotFound      there is none of that name, or no longer (also a LookupError)
|   +-- InvalidSandbox       what was asked for cannot be; `fields` names each field (also a ValueError)
+-- ExecError                a command
|   +-- CommandFailed        it ended with another exit code than 0, and `check` was set
|   +-- ExecTimeout          it did not end in time; `killed` says what became of it (also a TimeoutError)
|   +-- OutputTooLarge       it printed more than was to be kept
|   +-- ExecInterrupted      the connection broke: how it ended is not known
+-- ApiError                 any other answer of the API server (kube/errors.py)
|   +-- Forbidden            `verb` and `resource` are not allowed here
|   +-- AlreadyExists        somebody else's object has the name
|   +-- NotServed            the cluster knows no Sandboxes
+-- Unreachable              no answer (kube/errors.py)
"""

import re
from collections.abc import Mapping
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.errors import ApiError

_DENIAL = re.compile(
    r"(?:ValidatingAdmissionPolicy .*? denied request|admission webhook .*? denied the request): (.*)", re.DOTALL
)
_FIELD = re.compile(r"((?:spec|metadata)[\w.\[\]]*): (.*)", re.DOTALL)
_INVALID_VALUE = re.compile(r"^Invalid value: (?!\")")  # of a rule over several fields there is no value to show
_SHOWN_OUTPUT = 2_000


class SandboxError(SandberthError):
    """Something about one Sandbox. `reason` is a stable word of docs/conditions.md, or "" where there is none."""

    def __init__(self, namespace: str, name: str, text: str, *, reason: str = "", message: str = "") -> None:
        super().__init__(f"Sandbox {namespace}/{name} {text}")
        self.namespace = namespace
        self.name = name
        self.reason = reason
        self.message = message


class SandboxFailed(SandboxError):  # noqa: N818 - each of these is named for what happened
    """It failed, or ended before it could be used: `reason` and `message` are those of its condition Finished."""


class SandboxTimeout(SandboxError, TimeoutError):  # noqa: N818
    """What was waited for did not come in time; the Sandbox is as it was."""


class SandboxNotPlaced(SandboxTimeout):
    """It has no node: `reason` and `message` are those of its condition Placed.

    `rejected` tells how many nodes were passed over for what reason at the last decision.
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
    """It is on a node and cannot be used yet: `reason` and `message` are those of its condition Ready."""


class SandboxNotRunning(SandboxError):  # noqa: N818
    """Its container has not started, or has ended: there is nothing to run a command in, or to read the log of."""


class SandboxNotFound(SandboxError, LookupError):  # noqa: N818
    """There is no Sandbox of that name, or it was deleted meanwhile."""


class InvalidSandbox(SandboxError, ValueError):  # noqa: N818
    """What was asked for cannot be. `fields` maps the path of each wrong field to what is wrong with it."""

    def __init__(self, namespace: str, name: str, fields: Mapping[str, str]) -> None:
        text = "; ".join(f"{field}: {message}" if field else message for field, message in fields.items())
        super().__init__(namespace, name, f"is not valid: {text}", reason="Invalid", message=text)
        self.fields = dict(fields)


class ExecError(SandberthError):
    """A command could not be run, or its end is not known."""


class CommandFailed(ExecError):  # noqa: N818
    """A command ended with another exit code than 0."""

    def __init__(self, command: tuple[str, ...], exit_code: int, stdout: str, stderr: str) -> None:
        said = (stderr or stdout).strip()[-_SHOWN_OUTPUT:]
        super().__init__(f"{command[0]} ended with exit code {exit_code}" + (f": {said}" if said else ""))
        self.command = command
        self.exit_code = exit_code
        self.stdout = stdout
        self.stderr = stderr


class ExecTimeout(ExecError, TimeoutError):  # noqa: N818
    """A command did not end in time. `killed` is False where it could not be told whether it was: it may run on."""

    def __init__(self, command: tuple[str, ...], seconds: float, *, killed: bool) -> None:
        fate = "was killed" if killed else "may run on in the Sandbox"
        super().__init__(f"{command[0]} did not end within {seconds:g} s and {fate}")
        self.command = command
        self.seconds = seconds
        self.killed = killed
        self.stdout = ""  # what it had printed by then; `exec` fills both
        self.stderr = ""


class OutputTooLarge(ExecError):  # noqa: N818
    """A command printed more than was to be kept; it was killed where that was possible."""


class ExecInterrupted(ExecError):  # noqa: N818
    """The connection broke before the command told how it ended. It may run on, and may have had its effect."""


class Forbidden(ApiError):  # noqa: N818
    """The user may not do this. `verb` and `resource` are what a Role has to allow in `namespace`."""

    def __init__(self, error: ApiError, verb: str, resource: str, namespace: str) -> None:
        super().__init__(
            error.status,
            error.reason,
            f"{verb} {resource} in namespace {namespace} is not allowed: {error.message}",
            details=error.details,
        )
        self.verb = verb
        self.resource = resource
        self.namespace = namespace


class AlreadyExists(ApiError):  # noqa: N818
    """There is a Sandbox of that name already, and this call did not make it."""

    def __init__(self, error: ApiError, namespace: str, name: str) -> None:
        super().__init__(
            error.status,
            error.reason,
            f"there is a Sandbox {namespace}/{name} already; leave the name out to get one of its own",
            details=error.details,
        )
        self.namespace = namespace
        self.name = name


class NotServed(ApiError):  # noqa: N818
    """The cluster does not know Sandboxes."""

    def __init__(self, error: ApiError, server: str) -> None:
        super().__init__(
            error.status,
            error.reason,
            f"{server} serves no Sandboxes (sandberth.dev/v1alpha1): is Sandberth installed there?",
            details=error.details,
        )


def denial_of(error: ApiError) -> str | None:
    """Return what an admission policy or webhook said against an object, None where the answer is not of one."""
    found = _DENIAL.search(error.message)
    return found[1] if found else None


def fields_of(error: ApiError) -> dict[str, str]:
    """Return path -> what is wrong, as the server's answer names them; "" where it names no field."""
    denial = denial_of(error)
    if denial is not None:
        named = _FIELD.match(denial)
        return {named[1]: named[2]} if named else {"": denial}
    causes: list[Mapping[str, Any]] = [cause for cause in error.details.get("causes") or () if isinstance(cause, dict)]
    found: dict[str, str] = {}
    for cause in causes:
        field = str(cause.get("field") or "")
        message = _INVALID_VALUE.sub("", str(cause.get("message") or "").strip())
        if message and field != "<nil>" and message not in found.get(field, ""):
            found[field] = f"{found[field]}, {message}" if field in found else message
    if not any(found) and error.message:
        return {"": error.message}  # a policy's or a decoder's text, which names the field itself
    return found
