"""Configures the launcher, a static program that waits for a command in a warm Pod with `start: OnClaim`.

The launcher waits until a downward API file holds a program, and then replaces itself with that program. The file
is a sequence of `E<bytes>:NAME=value` and `A<bytes>:argument`, ended by a full stop. In values and arguments `$$` is a
dollar sign, and `$(NAME)` is a variable that the container was started with, or stays as it is if there is none.
"""

import base64
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any, Final

from sandberth.core.errors import SandberthError
from sandberth.kube import names

ARCHITECTURES: Final = ("amd64", "arm64")
# The launcher, the program that waits for a command in a warm Pod, is stored in this immutable ConfigMap. Rename the
# ConfigMap whenever the launcher changes.
CONFIGMAP: Final = "sandberth-launcher-v1"
EXECUTABLE: Final = "/.sandberth/bin/launcher"
PROGRAM_FILE: Final = "/.sandberth/claim/program"
# A warm Pod receives the Sandbox's command in an annotation, and a Pod's annotations are limited to 256 KiB in total.
MAX_PROGRAM_BYTES: Final = 200 * 1024
_BINARIES = Path(__file__).parents[2] / "launcher"
_DOLLAR = re.compile(r"\$(?:\$|\((?P<name>[^)]*)\)|(?P<wide>[^\x00-\x7f]))?")
_DOLLAR_WITHOUT_NAME = re.compile(r"\$(?:\$|(?P<wide>[^\x00-\x7f]))?")
# Environment variable names that are valid in every version of Kubernetes.
_NAME = re.compile(r"(?!\.$|\.\.)[-._a-zA-Z][-._a-zA-Z0-9]*")
_KEY = re.compile(r"[-._a-zA-Z0-9]+")  # Valid keys of a ConfigMap or Secret.
_NOT_TEXT = re.compile(r"[\x00\ud800-\udfff]")
_ONLY_REFERENCES = re.compile(r"(?:\$\([^)]*\))*")
_ALWAYS_SET = frozenset({"KUBERNETES_SERVICE_HOST", "KUBERNETES_SERVICE_PORT", "KUBERNETES_PORT"})
_RUNTIME_PREFIXES = ("NVIDIA_", "AMD_VISIBLE_DEVICES")
_SERVICE_VARIABLE = re.compile(r"(?=[A-Z0-9_]+\Z).+_(?:SERVICE_HOST|PORT(?:_.+)?)")
_NAME_RULE = "must consist of letters, digits, '_', '-' and '.', and not begin with a digit or '..'"
_TOO_LARGE = "command, args and env have more than 200 KiB"


class ProgramError(SandberthError):
    """The launcher cannot start this program as a kubelet would. The message begins with the field."""


def without_program(container: Mapping[str, Any], *, keeps_variables: bool = False) -> dict[str, Any]:
    """Return a container without command and args, and unless it keeps them, without plain variables."""
    rest = {key: value for key, value in container.items() if key not in {"command", "args"}}
    if not keeps_variables and isinstance(rest.get("env"), list | tuple):
        rest["env"] = [entry for entry in rest["env"] if not _is_plain(entry)]
    return rest


def plain_variables(container: Mapping[str, Any]) -> list[Any]:
    """Return the entries of `env` that have no `valueFrom`."""
    env = container.get("env")
    return list(filter(_is_plain, env)) if isinstance(env, list | tuple) else []


def waiting_pod_spec(
    pod_spec: Mapping[str, Any], architecture: str, *, keeps_variables: bool = False
) -> dict[str, Any]:
    main, *others = pod_spec["containers"]
    main = without_program(main, keeps_variables=keeps_variables)
    main["command"] = [EXECUTABLE, "wait", PROGRAM_FILE, main.get("terminationMessagePath") or "/dev/termination-log"]
    main["volumeMounts"] = _extended(
        main.get("volumeMounts"),
        {"name": "sandberth-launcher", "mountPath": EXECUTABLE.rpartition("/")[0], "readOnly": True},
        {"name": "sandberth-claim", "mountPath": PROGRAM_FILE.rpartition("/")[0], "readOnly": True},
    )
    binary = {"key": architecture, "path": "launcher", "mode": 0o555}
    program = {"path": "program", "fieldRef": {"fieldPath": f"metadata.annotations['{names.PROGRAM_ANNOTATION}']"}}
    volumes = _extended(
        pod_spec.get("volumes"),
        {"name": "sandberth-launcher", "configMap": {"name": CONFIGMAP, "items": [binary]}},
        {"name": "sandberth-claim", "downwardAPI": {"items": [program]}},
    )
    return {**pod_spec, "containers": [main, *others], "volumes": volumes}


def configmap(namespace: str) -> dict[str, Any]:
    """Return the ConfigMap with the launcher. Raises OSError if the package was built without it."""
    return {
        "apiVersion": "v1",
        "kind": "ConfigMap",
        "metadata": {"name": CONFIGMAP, "namespace": namespace, "labels": {"app.kubernetes.io/part-of": "sandberth"}},
        "immutable": True,
        "binaryData": {name: base64.b64encode((_BINARIES / name).read_bytes()).decode() for name in ARCHITECTURES},
    }


def encode_program(container: Mapping[str, Any], added: Sequence[str] = (), *, pod_has_variables: bool = False) -> str:
    """Return the file that makes the launcher start a container's program. Raises ProgramError.

    $(VAR) references are resolved in advance where possible. A kubelet does not expand variables of the image, and the
    launcher cannot distinguish those from variables of the Pod spec. `added` names the variables that the operator has
    put before the container's own. If the Pod already has all variables, the file holds none of their values.
    """
    command, args, env = (_list(container, field) for field in ("command", "args", "env"))
    if not command:
        raise ProgramError("command is not set, and only the container runtime knows the image's entry point")
    scope = _Scope(_sourced_names(env), _list(container, "envFrom"), added)
    for index, entry in enumerate(env):
        if pod_has_variables and _is_plain(entry):
            scope.inherit(entry["name"])
        else:
            scope.define(entry, f"env[{index}]")
    records = [("E", f"{name}={value}") for name, value in scope.plain.items()]
    for field, words in (("command", command), ("args", args)):
        records += [("A", scope.expanded(word, f"{field}[{index}]")) for index, word in enumerate(words)]
    program = "".join(f"{kind}{len(text.encode())}:{text}" for kind, text in records) + "."
    if len(program.encode()) > MAX_PROGRAM_BYTES:
        raise ProgramError(_TOO_LARGE)
    return program


class _Scope:
    """The variables that a kubelet could substitute for $(VAR) at one entry of `env`. Values write "$" as "$$"."""

    def __init__(self, sourced: set[str], env_from: Sequence[Any], added: Sequence[str]) -> None:
        self.plain: dict[str, str] = {}
        # The variables that the warm Pod's container has before a Sandbox takes it. References to them are expanded
        # later, inside the container.
        self._inherited = {*(_ALWAYS_SET - sourced), *added}
        self._optional: set[str] = set()
        # Limit the total size of the values, because repeated $(VAR) references can make it grow exponentially.
        self._characters_left = MAX_PROGRAM_BYTES
        if not all(isinstance(source, Mapping) for source in env_from):
            raise ProgramError("envFrom must be a list of objects")
        prefixes = [_text(source.get("prefix") or "", "envFrom[].prefix") for source in env_from]
        if not all(_NAME.fullmatch(prefix) for prefix in prefixes if prefix):
            raise ProgramError(f"envFrom[].prefix {_NAME_RULE}")
        # A $(VAR) reference is rejected if the name starts with one of these prefixes, because its value may come from
        # `envFrom`. More than 100 prefixes would be slow to check, so they are replaced by "", which matches every
        # name.
        self._prefixes = tuple(prefixes) if len(prefixes) <= 100 else ("",)

    def inherit(self, name: str) -> None:
        self._inherited.add(name)

    def define(self, entry: Mapping[str, Any], field: str) -> None:
        name = entry["name"]
        value = entry.get("value")
        if not _is_plain(entry):
            sources = entry["valueFrom"].values()
            is_optional = any(isinstance(source, Mapping) and source.get("optional") for source in sources)
            (self._optional if is_optional else self._inherited).add(name)
            return
        self.plain[name] = self.expanded("" if value is None else value, f"{field}.value")
        if name.startswith(_RUNTIME_PREFIXES):
            raise ProgramError(f"{field} is read by the container runtime before the claim; use start: AtOnce")
        if name == "HOME" and _ONLY_REFERENCES.fullmatch(self.plain[name]):
            raise ProgramError(f"{field}.value may be empty, and the container runtime replaces an empty HOME")

    def expanded(self, given: object, field: str) -> str:
        def replacement(match: re.Match[str]) -> str:
            # Reject "$" before a non-ASCII character, which a kubelet's variable expansion would corrupt.
            if match.lastgroup == "wide":
                raise ProgramError(f"{field} has $ before a character that is not ASCII; write $$")
            value = self._reference(match["name"], field) if match.lastgroup else "$$"
            self._spend(max(0, len(value) - len(match[0])))
            return value

        text = _text(given, field)
        self._spend(len(text) + 1)
        # Search for $(VAR) only up to the last ")", because many unclosed "$(" would make the search quadratic.
        end = text.rfind(")") + 1
        return _DOLLAR.sub(replacement, text[:end]) + _DOLLAR_WITHOUT_NAME.sub(replacement, text[end:])

    def _reference(self, name: str, field: str) -> str:
        if name in self.plain:
            return self.plain[name]
        if name in self._inherited:
            return f"$({name})"
        if name in self._optional:
            doubt = "is optional"
        elif name.startswith(self._prefixes) and _KEY.fullmatch(name):
            doubt = "may come from envFrom"
        elif _SERVICE_VARIABLE.fullmatch(name):
            doubt = "may come from a Service"
        else:
            return f"$({name})".replace("$", "$$")
        raise ProgramError(
            f"{field} refers to $({name[:63]}), which {doubt}; "
            "make it a required variable earlier in env, or write $$ to keep the text"
        )

    def _spend(self, characters: int) -> None:
        self._characters_left -= characters
        if self._characters_left < 0:
            raise ProgramError(_TOO_LARGE)


def _sourced_names(env: Sequence[Any]) -> set[str]:
    """Validate `env`, which the API server does not check in a warm start. Return the names that use valueFrom."""
    seen: set[str] = set()
    sourced: set[str] = set()
    for index, entry in enumerate(env):
        if not isinstance(entry, Mapping) or entry.keys() - {"name", "value", "valueFrom"}:
            raise ProgramError(f"env[{index}] must be an object with name, and value or valueFrom")
        name = _text(entry.get("name"), f"env[{index}].name")
        if not _NAME.fullmatch(name):
            raise ProgramError(f"env[{index}].name {_NAME_RULE}")
        if not _is_plain(entry):
            if entry.get("value") not in (None, ""):
                raise ProgramError(f"env[{index}] has both value and valueFrom; remove one")
            if not isinstance(entry["valueFrom"], Mapping):
                raise ProgramError(f"env[{index}].valueFrom must be an object")
            sourced.add(name)
        if name in seen and name in sourced:
            raise ProgramError(f"env[{index}].name is used twice, at least once with valueFrom; remove one entry")
        seen.add(name)
    return sourced


def _list(container: Mapping[str, Any], field: str) -> Sequence[Any]:
    value = container.get(field)
    if not isinstance(value, list | tuple | None):
        raise ProgramError(f"{field} must be a list")
    return value or ()


def _text(value: object, field: str) -> str:
    if not isinstance(value, str) or _NOT_TEXT.search(value):
        raise ProgramError(f"{field} must be a UTF-8 string without NUL")
    return value


def _is_plain(entry: object) -> bool:
    return (
        isinstance(entry, Mapping) and entry.get("valueFrom") is None and entry.keys() <= {"name", "value", "valueFrom"}
    )


def _extended(given: object, *more: object) -> object:
    """Append items to a list field. A value that is not a list is left for the API server to reject."""
    return [*(given or ()), *more] if isinstance(given, list | None) else given
