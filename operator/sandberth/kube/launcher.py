"""The operator's side of the launcher, the static program that waits in a warm Pod with `start: OnClaim`.

The launcher polls a downward API file until it holds a program, and then replaces itself with that program. The file
is a sequence of `E<bytes>:NAME=value` and `A<bytes>:argument`, ended by a full stop. In values and arguments `$$` is a
dollar sign, and `$(NAME)` is a variable that the container was started with, or stays as it is if there is none.
"""

import base64
import re
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from sandberth.core.errors import SandberthError
from sandberth.kube import names

ARCHITECTURES: Final = ("amd64", "arm64")
CONFIGMAP: Final = "sandberth-launcher-v1"  # it is immutable, so a changed launcher needs a new name
EXECUTABLE: Final = "/.sandberth/bin/launcher"
PROGRAM_FILE: Final = "/.sandberth/claim/program"
MAX_PROGRAM_BYTES: Final = 200 * 1024  # all annotations of a Pod may have 256 KiB
_BINARIES = Path(__file__).parents[1] / "launcher"
_DOLLAR = re.compile(r"\$(?:\$|\(([^)]*)\))?")
_SERVICE_VARIABLE = re.compile(r"[A-Z0-9_]+_(?:SERVICE_HOST|SERVICE_PORT|PORT)(?:_[A-Z0-9_]+)?")
_TOO_LARGE = "command, args and env have more than 200 KiB"


class ProgramError(SandberthError):
    """The launcher cannot start this program as a kubelet would. The message begins with the field."""


def without_program(container: Mapping[str, Any]) -> dict[str, Any]:
    """Return a container without command, args and plain variables."""
    rest = {key: value for key, value in container.items() if key not in {"command", "args"}}
    if isinstance(rest.get("env"), list | tuple):
        rest["env"] = [entry for entry in rest["env"] if not _is_plain(entry)]
    return rest


def waiting_pod_spec(pod_spec: Mapping[str, Any], architecture: str) -> dict[str, Any]:
    """Return a pod spec whose first container runs the launcher."""
    main, *others = pod_spec["containers"]
    main = without_program(main)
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


def encode_program(container: Mapping[str, Any]) -> str:
    """Return the file that makes the launcher start a container's program. Raises ProgramError.

    References are resolved here as far as possible. A kubelet does not expand variables of the image, and the launcher
    cannot tell them from the others.
    """
    if not container.get("command"):
        raise ProgramError("command is not set, and only the container runtime knows the image's entry point")
    known: dict[str, str] = {}
    plain: dict[str, str] = {}
    for entry in container.get("env") or ():
        name = entry["name"]
        if _is_plain(entry):
            plain[name] = known[name] = _expanded(entry.get("value") or "", known)
        else:
            known[name] = f"$({name})"
            plain.pop(name, None)
    words = [_expanded(word, known) for word in (*container["command"], *(container.get("args") or ()))]
    records = [*(("E", f"{name}={value}") for name, value in plain.items()), *(("A", word) for word in words)]
    program = "".join(f"{kind}{len(text.encode())}:{text}" for kind, text in records) + "."
    if len(program.encode()) > MAX_PROGRAM_BYTES:
        raise ProgramError(_TOO_LARGE)
    return program


def _expanded(text: str, known: Mapping[str, str]) -> str:
    def replacement(match: re.Match[str]) -> str:
        if match[1] is None:
            return "$$"
        if match[1] in known:
            return known[match[1]]
        return match[0] if _SERVICE_VARIABLE.fullmatch(match[1]) else match[0].replace("$", "$$")

    return _DOLLAR.sub(replacement, text)


def _is_plain(entry: object) -> bool:
    return (
        isinstance(entry, Mapping) and entry.get("valueFrom") is None and entry.keys() <= {"name", "value", "valueFrom"}
    )


def _extended(given: object, *more: object) -> object:
    """Append to a list. Anything else is left for the API server to reject."""
    return [*(given or ()), *more] if isinstance(given, list | None) else given
