"""Finds a service that has ended in a way that Docker would have treated differently.

A container that only waits outlives its program, whereas Docker's would stop, and fail the sample. And a Pod cannot
follow each service's `restart`. In both cases the task would be scored without its server.
"""

from contextlib import suppress
from typing import Any

from sandberth.client import AsyncSandbox, SandberthError
from sandberth.client.commands.variables import RESTORE_VARIABLES
from sandberth.frameworks.evaluations.plan import ONLY_WAITS, Service

_RECORD = "/dev/shm/.sandberth-program"  # noqa: S108 - Every user may write there, and tasks rarely look.
_RUN_AND_RECORD = f'echo $$ > {_RECORD}; {RESTORE_VARIABLES}"$@"; echo $$ $? > {_RECORD}'
# The shell around the program can be killed with it, as by `pkill -f`.
_PRINT_EXIT_CODE = f'read -r pid code < {_RECORD} || exit 0; [ -d "/proc/$pid" ] || code=${{code:-137}}; echo "$code"'
# The exit codes after HUP, INT, KILL and TERM. Other signals, such as SEGV, mean that the program has crashed.
_CODES_OF_KILL = frozenset({129, 130, 137, 143})
_SHOWN_CHARACTERS = 1000


def recorded(service: Service) -> tuple[str, ...]:
    """Return the command that runs a service's program, and leaves its exit code for `ending_of_program`."""
    return ("/bin/sh", "-c", _RUN_AND_RECORD, "sh", *service.program) if _is_recorded(service) else service.program


def _is_recorded(service: Service) -> bool:
    return bool(service.program) and service.program[0] not in ONLY_WAITS


async def ending_of_program(sandbox: AsyncSandbox, service: Service) -> str:
    """Return why the end of a program that was started as a command spoils the sample, or "" if it does not."""
    if not _is_recorded(service):
        return ""
    done = await sandbox.exec(["/bin/sh", "-c", _PRINT_EXIT_CODE], container=service.container, resumable=True)
    if not done.stdout.strip().isdecimal():
        return ""
    code = int(done.stdout)
    ending = f"the program of service {service.name} has ended with exit code {code}"
    if _docker_restarts(service, code):
        return f"{ending}, and `restart` cannot be honoured for it"
    # Under Docker the program is process 1, which an agent's `kill` does not end.
    if code == 0 or code in _CODES_OF_KILL:
        return ""
    output = ""
    with suppress(SandberthError):
        output = (await sandbox.logs(container=service.container)).strip()[-_SHOWN_CHARACTERS:]
    if output:
        ending += f". It printed: {output}"
    return f"{ending}. If it is an init system, the cause is that it is not process 1 here"


async def ending_of_container(sandbox: AsyncSandbox, service: Service) -> str:
    """Return why the end or restart of a service's container spoils the sample, or "" if it does not."""
    is_like_docker = all(_docker_restarts(service, code) == service.is_sidecar for code in (0, 1))
    if is_like_docker or service.container is None or service.program:
        return ""
    code = _last_exit_code(await sandbox.executor.read_pod() or {}, service.container)
    if code is None or _docker_restarts(service, code) == service.is_sidecar:
        return ""
    ending = f"service {service.name} has ended with exit code {code}"
    if service.is_sidecar:
        return f"{ending}, and was restarted although it lacks `restart: always`, because another waits for it"
    return f"{ending}, and `restart` cannot be honoured for it"


def _docker_restarts(service: Service, exit_code: int) -> bool:
    return exit_code != 0 if service.restart.startswith("on-failure") else bool(service.restart)


def _last_exit_code(pod: dict[str, Any], container: str) -> int | None:
    status = pod.get("status") or {}
    for each in (*status.get("initContainerStatuses", ()), *status.get("containerStatuses", ())):
        if each["name"] == container:
            states = (each.get(key) or {} for key in ("state", "lastState"))
            return next((int(state["terminated"]["exitCode"]) for state in states if "terminated" in state), None)
    return None
