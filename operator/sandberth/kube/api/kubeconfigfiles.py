"""Reads and merges kubeconfig files as kubectl does.

kubectl rejects a whole file if any known field has the wrong type, and ignores fields that it does not know. Among
several files, the first current-context and the first entry of each name win. `kubeconfig.py` gives the entries their
meaning.
"""

import base64
import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from sandberth.core.errors import SandberthError
from sandberth.kube.documents import paste_hint, read_documents, text_of

# The constants below describe the kubeconfig schema. A dict lists known fields, or has the key `str` if any name is
# allowed. A list holds the type of its items, and a class is a scalar type. `bytes` stands for base64 text.
_EXTENSIONS = [{"name": str, "extension": object}]
_CLUSTER = {
    "server": str,
    "tls-server-name": str,
    "insecure-skip-tls-verify": bool,
    "certificate-authority": str,
    "certificate-authority-data": bytes,
    "proxy-url": str,
    "disable-compression": bool,
    "extensions": _EXTENSIONS,
}
_EXEC = {
    "apiVersion": str,
    "command": str,
    "args": [str],
    "env": [{"name": str, "value": str}],
    "installHint": str,
    "provideClusterInfo": bool,
    "interactiveMode": str,
}
_USER = {
    "client-certificate": str,
    "client-certificate-data": bytes,
    "client-key": str,
    "client-key-data": bytes,
    "token": str,
    "tokenFile": str,
    "exec": _EXEC,
    "auth-provider": {"name": str},
    "username": str,
    "password": str,
    "as": str,
    "as-uid": str,
    "as-groups": [str],
    "as-user-extra": {str: [str]},
    "extensions": _EXTENSIONS,
}
_CONTEXT = {"cluster": str, "user": str, "namespace": str, "extensions": _EXTENSIONS}
_FILE = {
    "apiVersion": str,
    "kind": str,
    "current-context": str,
    "clusters": [{"name": str, "cluster": _CLUSTER}],
    "users": [{"name": str, "user": _USER}],
    "contexts": [{"name": str, "context": _CONTEXT}],
    "preferences": {"colors": bool, "extensions": _EXTENSIONS},
    "extensions": _EXTENSIONS,
}
_EXPECTED = {
    str: "text; put it in quotes",
    bytes: "base64 text",
    bool: "true or false, without quotes",
    list: "a list",
    dict: "a mapping of fields",
}


class KubeconfigError(SandberthError):
    """The kubeconfig cannot be used. `source` names the file or location."""

    def __init__(self, source: str, message: str) -> None:
        super().__init__(f"{source}: {message}")
        self.source = source


@dataclass(frozen=True, slots=True)
class NamedEntry:
    """A context, cluster or user of a kubeconfig. Its fields are type-checked, and empty fields are left out."""

    file: Path
    kind: str
    name: str
    fields: Mapping[str, Any]

    def get(self, field: str) -> Any:
        """Return a field of this kubeconfig entry, or None if it is not set."""
        return self.fields.get(field)

    def path(self, name: str) -> Path:
        """Return the absolute path of a file that the entry names. Relative paths start at the kubeconfig's folder."""
        return Path(name if Path(name).is_absolute() else os.path.normpath(self.file.absolute().parent / name))

    def error(self, message: str) -> KubeconfigError:
        """Return an error that names the file and the entry."""
        return KubeconfigError(str(self.file), f"{self.kind} {self.name!r} {message}")


class MergedKubeconfig:
    """The merged entries of one or more kubeconfig files. Raises KubeconfigError if kubectl would reject a file."""

    def __init__(self, files: Sequence[Path]) -> None:
        self._source = ", ".join(map(str, files))
        self._documents = {file: _read(file) for file in dict.fromkeys(files)}

    def read_again(self) -> MergedKubeconfig:
        return MergedKubeconfig(list(self._documents))

    def current_context(self) -> str | None:
        return next((each["current-context"] for each in self._documents.values() if "current-context" in each), None)

    def entry(self, kind: str, name: str) -> NamedEntry:
        """Return the context, cluster or user of this name. Raises KubeconfigError."""
        for file, document in self._documents.items():
            for entry in document.get(f"{kind}s", ()):
                if entry.get("name", "") == name:
                    return NamedEntry(file, kind, name, entry.get(kind, {}))
        raise self.error(f"there is no {kind} {name!r}")

    def error(self, message: str) -> KubeconfigError:
        """Return an error whose message names all merged kubeconfig files."""
        return KubeconfigError(self._source, message)


def _read(file: Path) -> Mapping[str, Any]:
    try:
        document: Any = next(iter(read_documents(text := text_of(file.read_bytes()))), {})
    except OSError as error:
        raise KubeconfigError(str(file), f"cannot be read: {error.strerror}") from error
    except ValueError as error:
        raise KubeconfigError(str(file), f"is not YAML: {error}") from error
    if not isinstance(document, dict):
        raise KubeconfigError(str(file), f"is not a kubeconfig{paste_hint(text)}")
    try:
        checked: dict[str, Any] = _checked(document, _FILE, "")
    except ValueError as error:
        raise KubeconfigError(str(file), f"{error}{paste_hint(text)}") from error
    for field, expected in (("kind", "Config"), ("apiVersion", "v1")):
        if checked.get(field, expected) != expected:
            raise KubeconfigError(str(file), f"is not a kubeconfig: {field} is {checked[field]!r}, not {expected!r}")
    for kind in ("clusters", "users", "contexts"):
        seen = set()
        for name in (entry.get("name", "") for entry in checked.get(kind, ())):
            if name in seen:
                raise KubeconfigError(str(file), f"two {kind} are named {name!r}; rename or remove one")
            seen.add(name)
    return checked


def _checked(value: Any, expected: Any, where: str) -> Any:
    """Check types and drop unknown and empty fields. Raises ValueError without the value, which may be a secret."""
    if expected is object:
        return value
    kind = expected if isinstance(expected, type) else type(expected)
    value = kind() if value is None else value
    if not (_is_base64(value) if kind is bytes else isinstance(value, kind)):
        raise ValueError(f"{where.lstrip('.')} must be {_EXPECTED[kind]}")
    if isinstance(expected, list):
        return [_checked(item, expected[0], f"{where}[{index}]") for index, item in enumerate(value)]
    if isinstance(expected, dict) and str in expected:
        return {str(key): _checked(each, expected[str], f"{where}.{key}") for key, each in value.items()}
    if isinstance(expected, dict):
        known = (key for key in expected if value.get(key) is not None)
        fields = {key: _checked(value[key], expected[key], f"{where}.{key}") for key in known}
        # Keep empty mappings, because even `exec: {}` asks for a credential plugin.
        return {key: each for key, each in fields.items() if each or isinstance(expected[key], dict)}
    return value


def _is_base64(value: Any) -> bool:
    try:
        base64.b64decode(value.replace("\r", "").replace("\n", ""), validate=True)
    except AttributeError, ValueError:
        return False
    return True
