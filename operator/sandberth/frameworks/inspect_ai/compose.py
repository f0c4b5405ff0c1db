"""Turns a Compose file with one service into a plan. Each key is used, rejected, or named in a warning.

A Sandbox has no fields for a user's name or a working folder. So its container only waits, and the provider starts the
service's command in it. The waiting shell also does the work of `init: true`, and one warm pool serves any command.

Inspect's `parse_compose_yaml` is not used, because it substitutes no variables and rejects common files, such as those
with `version`, `user: 1000` or `PORT: 8080`.
"""

import difflib
import re
import shlex
from collections.abc import Iterator, Mapping
from decimal import Decimal
from typing import Any, NoReturn

from sandberth.client import SandboxFields
from sandberth.core.quantity import format_bytes, format_cpu
from sandberth.frameworks.inspect_ai.plan import ConfigError, HealthCheck, Plan, Service
from sandberth.frameworks.inspect_ai.variables import Variables

BUILD_FIX = "build the image, push it to a registry, and name it in `image`"
_MANIFEST_FIX = "remove it, or use a Sandbox manifest with a podTemplate instead of the Compose file"
_FIXES = {
    "build": BUILD_FIX,
    "volumes": "copy files with the sample's `files`, put them into the image, or use a manifest with a podTemplate",
    "env_file": "list the variables in `environment`",
    "networks": "remove it, and use `network_mode: none` for no network",
    "ports": "remove it, and reach a port with `sandberth port-forward`",
    "depends_on": "remove it, and run everything in one service",
    "devices": "use a Sandbox manifest, with GPUs in `resources.extended`",
    "extends": "copy the keys into this service, or use a YAML anchor",
    "include": "copy the service into this file",
    "container_name": "remove it, because each sample needs a name of its own",
}
_WITHOUT_EFFECT = ("expose", "pull_policy", "stop_grace_period")
_NUMBER = r"[0-9]{1,15}(?:\.[0-9]{0,15})?|\.[0-9]{1,15}"
_SIZE = re.compile(rf"({_NUMBER}) ?(?:([kmgt])i?)?b?", re.IGNORECASE)
_UNIT_SECONDS = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART = re.compile(rf"({_NUMBER})({'|'.join(_UNIT_SECONDS)})")
_FLAGS = {"true": True, "yes": True, "on": True, "y": True, "false": False, "no": False, "off": False, "n": False}
_LONGEST_PAUSE_SECONDS = 1.0


class _Section:
    """A map of a Compose file. Reading a key removes it, so that `reject_rest` finds the keys that nothing has read."""

    def __init__(self, content: Any, path: str, variables: Variables) -> None:
        if not isinstance(content, Mapping | None):
            raise ConfigError(f"{path} must be a map of keys; check the indentation")
        self._unread = {key: value for key, value in (content or {}).items() if value is not None}
        # The Compose keys that the parser has looked up. The error for a misspelled key suggests one of them.
        self._known: list[str] = []
        self._path = path
        self.variables = variables

    def __contains__(self, key: str) -> bool:
        self._known.append(key)
        return key in self._unread

    def path(self, key: str) -> str:
        return f"{self._path}.{key}".removeprefix(".")

    def reject(self, key: str, problem: str) -> NoReturn:
        raise ConfigError(f"{self.path(key)} {problem}")

    def reject_rest(self) -> None:
        if problems := [
            f"{self.path(key)} is not supported: {self._fix(key)}"
            for key, value in self._unread.items()
            if not key.startswith("x-") and value not in ([], {})
        ]:
            raise ConfigError("; ".join(problems))

    def _fix(self, key: str) -> str:
        if key not in _FIXES and (similar := difflib.get_close_matches(key, self._known, n=1, cutoff=0.75)):
            return f"did you mean {similar[0]}? If not, {_MANIFEST_FIX}"
        return _FIXES.get(key, _MANIFEST_FIX)

    def take(self, key: str) -> Any:
        self._known.append(key)
        return self._unread.pop(key, None)

    def section(self, key: str) -> "_Section":
        return _Section(self.take(key), self.path(key), self.variables)

    def as_text(self, key: str, value: Any) -> str:
        if not isinstance(value, str | int | float):
            self.reject(key, "must be text; put it in quotes")
        return self.variables.substitute(value, self.path(key))

    def text(self, key: str) -> str:
        return self.as_text(key, self.take(key)) if key in self else ""

    def text_or_list(self, key: str) -> str | list[str] | None:
        value = self.take(key)
        if isinstance(value, list):
            return [self.as_text(f"{key}[{index}]", item) for index, item in enumerate(value)]
        return None if value is None else self.as_text(key, value)

    def words(self, key: str) -> list[str] | None:
        value = self.text_or_list(key)
        try:
            return shlex.split(value) if isinstance(value, str) else value
        except ValueError as error:
            self.reject(key, f"cannot be split into words ({error}); write it as a list")

    def flag(self, key: str) -> bool:
        text = self.text(key).lower() or "false"
        return _FLAGS[text] if text in _FLAGS else self.reject(key, "must be true or false")

    def cpu(self, key: str) -> str | None:
        if not (text := self.text(key)):
            return None
        if not re.fullmatch(_NUMBER, text) or Decimal(text) * 1000 < 1:
            self.reject(key, f"must be a number of CPUs above 0, such as 0.5, not {text!r}")
        return format_cpu(int(Decimal(text) * 1000))

    def memory(self, key: str) -> str | None:
        if not (text := self.text(key)):
            return None
        found = _SIZE.fullmatch(text)
        amount = int(Decimal(found[1]) * 1024 ** " kmgt".index((found[2] or " ").lower())) if found else 0
        if amount < 2**20:
            self.reject(key, f"must be a size of at least 1m, such as 512m or 2g, not {text!r}")
        return format_bytes(amount)

    def seconds(self, key: str, default: float) -> float:
        text = self.text(key)
        if text != "0" and _DURATION_PART.sub("", text):
            self.reject(key, f"must be a duration, such as 30s or 1m30s, not {text!r}")
        return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _DURATION_PART.findall(text)) or default


def compose_plan(document: Mapping[str, Any], values: Mapping[str, str]) -> Plan:
    """Return the plan for a Compose file, with `values` for its variables. Raises ConfigError."""
    variables = Variables(values)
    top = _Section(document, "", variables)
    services = top.take("services")
    if not isinstance(services, Mapping) or not services:
        top.reject("services", "must be a map with one service; check the indentation")
    if len(services) > 1:
        fix = "run everything in one service, or use a Sandbox manifest with several containers"
        top.reject("services", f"has {', '.join(services)}, but only one is supported: {fix}")
    ((name, content),) = services.items()
    service = _Section(content, f"services.{name}", variables)

    fields: SandboxFields = {"image": service.text("image"), **_size(service), **_network(service)}
    if environment := dict(_environment(service)):
        fields["env"] = environment
    if platform := service.text("platform"):
        found = re.fullmatch(r"linux/(\w+)(/v8)?", platform)
        fields["architecture"] = found[1] if found else service.reject("platform", "must be like linux/amd64")
    if service.text("restart").lower() not in {"", "no", "false"}:
        service.reject("restart", "is not supported: remove it, or restart the program in a loop in `command`")

    user, working_dir = service.text("user") or None, service.text("working_dir") or None
    if working_dir and not working_dir.startswith("/"):
        service.reject("working_dir", "must be an absolute path")
    # Only a root container can run commands as another user.
    fields["run_as"] = "AlwaysRoot" if user else "Root"
    program, program_fields, warnings = _program(service, user, working_dir)
    health_check = _health_check(service.section("healthcheck")) if "healthcheck" in service else None

    warnings += [f"{service.path(key)} has no effect" for key in _WITHOUT_EFFECT if service.take(key) is not None]
    warnings += [f"the variable {each} is not set, so it is empty" for each in sorted(variables.missing)]
    service.reject_rest()
    # Ignore the top-level Compose keys `version` and `name`, which do not affect the container under Docker either.
    top.take("version")
    top.take("name")
    top.reject_rest()
    if not re.fullmatch(r"\S+", fields["image"]):
        unset = f" (not set: {', '.join(sorted(variables.missing))})" if variables.missing else ""
        service.reject("image", f"must name an image, such as python:3.12{unset}")
    found_service = Service(name, None, user, working_dir, program, health_check)
    return Plan(fields | program_fields, (found_service,), warnings=tuple(warnings))


def _program(
    service: _Section, user: str | None, working_dir: str | None
) -> tuple[tuple[str, ...], SandboxFields, list[str]]:
    """Return the command that the provider starts, the Sandbox's fields for its main process, and warnings."""
    entrypoint, command = service.words("entrypoint"), service.words("command")
    init, stdin, tty = service.flag("init"), service.flag("stdin_open"), service.flag("tty")
    if entrypoint is not None or command:
        # Ignore `stdin_open` and `tty`, which only serve to keep a Compose container alive. Here an idle main process
        # does that, and the service's command runs beside it through the Kubernetes exec API.
        warning = (
            f"{service.path('command')} runs without the image's ENTRYPOINT. "
            "Repeat that in `entrypoint`, or set `entrypoint: []` if the image has none"
        )
        return (*(entrypoint or ()), *(command or ())), {}, [warning] if entrypoint is None else []
    if user and user.partition(":")[0] not in {"root", "0"}:
        service.reject("user", "needs `command`, because the image's own program would run as root")
    ignored = [key for key, value in (("init", init), ("working_dir", working_dir)) if value]
    warnings = [f"{service.path(key)} has no effect on the image's own program; set `command`" for key in ignored]
    # Set empty `args`, because the Sandberth client would otherwise run its idle command instead of the image's
    # program.
    fields: SandboxFields = {"args": []}
    if stdin:
        fields["stdin"] = True
    if tty:
        fields["tty"] = True
    return (), fields, warnings


def _size(service: _Section) -> SandboxFields:
    deploy = service.section("deploy")
    resources = deploy.section("resources")
    limits, reservations = resources.section("limits"), resources.section("reservations")
    fields: SandboxFields = {}
    if cpu := _agreed(service, "cpus", service.cpu("cpus"), limits.cpu("cpus")):
        fields["cpu"] = cpu
    if memory := _agreed(service, "mem_limit", service.memory("mem_limit"), limits.memory("memory")):
        fields["memory"] = memory
    # The limits alone set a Sandbox's size. Ignore Compose's `reservations` where a limit is set, and reject them where
    # none is.
    for section, key, reserved, limit in (
        (reservations, "cpus", reservations.cpu("cpus"), cpu),
        (reservations, "memory", reservations.memory("memory"), memory),
        (service, "mem_reservation", service.memory("mem_reservation"), memory),
    ):
        if reserved and not limit:
            section.reject(key, "needs a limit too, because a Sandbox reserves its limit: set `cpus` and `mem_limit`")
    for section in (limits, reservations, resources, deploy):
        section.reject_rest()
    return fields


def _agreed(service: _Section, key: str, short: str | None, long: str | None) -> str | None:
    if short and long and short != long:
        service.reject(key, "differs from deploy.resources.limits; remove one")
    return short or long


def _network(service: _Section) -> SandboxFields:
    # Reject an empty `network_mode`, so that an unset variable in the Compose file cannot open the network by accident.
    mode = service.text("network_mode") if "network_mode" in service else "bridge"
    if mode not in {"none", "bridge"}:
        service.reject("network_mode", f"{mode!r} is not supported: use none, or bridge for the cluster's default")
    return {"network": "Isolated"} if mode == "none" else {}


def _environment(service: _Section) -> Iterator[tuple[str, str]]:
    entries = service.take("environment") or {}
    pairs: list[tuple[str, str | None]]
    if isinstance(entries, list):
        split = (service.as_text(f"environment[{index}]", each).partition("=") for index, each in enumerate(entries))
        pairs = [(name, value if equals else None) for name, equals, value in split]
    elif isinstance(entries, Mapping):
        pairs = [
            (name, None if value is None else service.as_text(f"environment.{name}", value))
            for name, value in entries.items()
        ]
    else:
        service.reject("environment", "must be a map, or a list of NAME=value")
    for name, given in pairs:
        if not re.fullmatch(r"[!-<>-~]+", name):
            service.reject("environment", "has a name that is empty or not one ASCII word; write NAME=value in a list")
        # As in Docker Compose, a variable without a value takes its value from the local environment, if it is set
        # there.
        value = service.variables.values.get(name) if given is None else given
        if value is not None:
            # Escape "$" as "$$", because Kubernetes would otherwise expand $(NAME) in the value.
            yield name, value.replace("$", "$$")


def _health_check(check: _Section) -> HealthCheck | None:
    test, is_disabled = check.text_or_list("test"), check.flag("disable")
    # The default durations of a health check are the same as in Docker.
    interval, timeout = check.seconds("interval", 30), check.seconds("timeout", 30)
    start_period, start_interval = check.seconds("start_period", 0), check.seconds("start_interval", 5)
    retries = check.text("retries") or "0"
    if not re.fullmatch("[0-9]{1,9}", retries):
        check.reject("retries", "must be a whole number")
    check.reject_rest()
    match ["CMD-SHELL", test] if isinstance(test, str) else test:
        case _ if is_disabled:
            return None
        case ["NONE", *_]:
            return None
        case ["CMD", *command] if command:
            pass
        case ["CMD-SHELL", script]:
            command = ["/bin/sh", "-c", script]
        case _:
            check.reject("test", 'must be a shell command, ["CMD", PROGRAM, ...] or ["CMD-SHELL", COMMAND]')
    # Run the health check more often than Docker does, so that an Inspect sample starts sooner, but allow the service
    # as much time to become healthy.
    pause = min(interval, start_interval, _LONGEST_PAUSE_SECONDS)
    return HealthCheck(tuple(command), pause, timeout, start_period + (int(retries) or 3) * interval)
