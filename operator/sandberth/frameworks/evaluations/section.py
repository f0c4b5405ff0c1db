"""Reads the values of a Compose file by their types, and finds the keys that nothing has read."""

import difflib
import os
import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path
from typing import Any, NoReturn

from sandberth.client.private import derived
from sandberth.frameworks.evaluations.framework import Framework
from sandberth.frameworks.evaluations.plan import ConfigError
from sandberth.frameworks.evaluations.variables import Variables

_MANIFEST_FIX = ", or use a Sandbox manifest with a podTemplate instead of the Compose file"
_FIXES = {
    "devices": "ask for GPUs in `deploy.resources.reservations.devices`{or_manifest}",
    "device_ids": "use `count`, because the cluster chooses the devices",
    "extends": "copy the keys into this service, or use a YAML anchor",
    "external": "remove it, because {sample}s share nothing",
    "links": "use `depends_on`, and `aliases` in `networks`",
    "dockerfile_inline": "put the text into a file, and name that in `dockerfile`",
    "ipam": "remove it, and address services by name",
    "ipv4_address": "remove it, and address the service by name",
}
_NUMBER = r"[0-9]{1,15}(?:\.[0-9]{0,15})?|\.[0-9]{1,15}"
_SIZE = re.compile(rf"({_NUMBER}) ?(?:([kmgt])i?)?b?", re.IGNORECASE)
_UNIT_SECONDS = {"ns": 1e-9, "us": 1e-6, "ms": 1e-3, "s": 1, "m": 60, "h": 3600}
_DURATION_PART = re.compile(rf"({_NUMBER})({'|'.join(_UNIT_SECONDS)})")
_FLAGS = {"true": True, "yes": True, "on": True, "y": True, "false": False, "no": False, "off": False, "n": False}
_WORD_PART = re.compile(r"""\\(.)|'([^']*)'|"((?:\\.|[^"\\])*)"|([^ \t\r\n\\'"`();&|<>])""", re.DOTALL)
_WORD = re.compile(rf"[ \t\r\n]*(?![0-9]+>)(?P<word>(?:{_WORD_PART.pattern})+)", re.DOTALL)


@dataclass(frozen=True)
class Source:
    """What the values of one Compose file are relative to, and where its warnings go."""

    folder: Path
    variables: Variables
    warnings: list[str]
    framework: Framework

    @property
    def accepts_differences(self) -> bool:
        return accepts_differences(self.framework, self.variables.values)


def accepts_differences(framework: Framework, values: Mapping[str, str]) -> bool:
    name = framework.names.accept_differences
    return switch(values.get(name, ""), name, default=False)


def size_bytes(text: str, name: str) -> int | None:
    """Return the bytes of a size such as 512m or 2Gi, or None for an empty text."""
    if not text:
        return None
    found = _SIZE.fullmatch(text)
    amount = int(Decimal(found[1]) * 1024 ** " kmgt".index((found[2] or " ").lower())) if found else 0
    if amount < 2**20:
        raise ConfigError(f"{name} must be a size of at least 1m, such as 512m or 2g, not {text!r}")
    return amount


def switch(text: str, name: str, *, default: bool) -> bool:
    """Return the value of a variable that is true or false, or `default` if it is empty."""
    words = _FLAGS | {"1": True, "0": False, "": default}
    word = text.strip().lower()
    if word not in words:
        raise ConfigError(f"{name} must be true or false, not {text!r}")
    return words[word]


class Section:
    """A map of a Compose file. Reading a key removes it, so that `reject_rest` finds the keys that nothing has read."""

    def __init__(self, content: Any, path: str, source: Source) -> None:
        if not isinstance(content, Mapping | None):
            raise ConfigError(f"{path} must be a map of keys; check the indentation")
        self._unread = {key: value for key, value in (content or {}).items() if value is not None}
        # The Compose keys that the parser has looked up. The error for a misspelled key suggests one of them.
        self._known: list[str] = []
        self._path = path
        self.source = source

    def __contains__(self, key: str) -> bool:
        self._known.append(key)
        return key in self._unread

    def has_entries(self, key: str) -> bool:
        return bool(self._unread.get(key))

    def path(self, key: str) -> str:
        return f"{self._path}.{key}".removeprefix(".")

    def reject(self, key: str, problem: str) -> NoReturn:
        raise ConfigError(f"{self.path(key)} {problem}")

    def warn(self, key: str, difference: str) -> None:
        self.source.warnings.append(f"{self.path(key)} {difference}")

    def reject_difference(self, key: str, difference: str) -> None:
        """Reject a key that could give another result than under Docker, or only warn if the user accepts that."""
        if not self.source.accepts_differences:
            self.reject(key, f"{difference}. {self.source.framework.acceptance}")
        self.warn(key, difference)

    def unread_keys(self) -> list[str]:
        return [key for key, value in self._unread.items() if not key.startswith("x-") and value not in ([], {})]

    def reject_rest(self) -> None:
        if problems := [f"{self.path(key)} is not supported: {self._fix(key)}" for key in self.unread_keys()]:
            raise ConfigError("; ".join(problems))

    def _fix(self, key: str) -> str:
        framework = self.source.framework
        if key in _FIXES:
            or_manifest = ", or use a Sandbox manifest" if framework.takes_manifests else ""
            return _FIXES[key].format(or_manifest=or_manifest, sample=framework.sample_word)
        usual_fix = "remove it" + (_MANIFEST_FIX if framework.takes_manifests else "")
        if similar := difflib.get_close_matches(key, self._known, n=1, cutoff=0.75):
            return f"did you mean {similar[0]}? If not, {usual_fix}"
        return usual_fix

    def take(self, key: str) -> Any:
        self._known.append(key)
        return self._unread.pop(key, None)

    def section(self, key: str) -> Section:
        return Section(self.take(key), self.path(key), self.source)

    def as_text(self, key: str, value: Any) -> str:
        if not isinstance(value, str | int | float):
            self.reject(key, "must be text; put it in quotes")
        return self.source.variables.substitute(value, self.path(key))

    def text(self, key: str) -> str:
        return self.as_text(key, self.take(key)) if key in self else ""

    def text_or_list(self, key: str) -> str | list[str] | None:
        value = self.take(key)
        if isinstance(value, list):
            return [self.as_text(f"{key}[{index}]", item) for index, item in enumerate(value)]
        return None if value is None else self.as_text(key, value)

    def texts(self, key: str) -> list[str]:
        value = self.text_or_list(key)
        return [value] if isinstance(value, str) else value or []

    def entries(self, key: str, short: str) -> Iterator[Section]:
        """Yield the maps of a list. An entry in the short form, a text, becomes a map with the key `short`."""
        value = self.take(key) or []
        for index, entry in enumerate(value if isinstance(value, list) else [value]):
            content = entry if isinstance(entry, Mapping) else {short: entry}
            yield Section(content, self.path(f"{key}[{index}]"), self.source)

    def named(self, key: str) -> dict[str, Section]:
        """Return the maps of a map by name. In the short form, a list of names, they are empty."""
        value = self.take(key) or {}
        if isinstance(value, list):
            value = dict.fromkeys(self.as_text(key, name) for name in value)
        if not isinstance(value, Mapping):
            self.reject(key, "must be a map or a list of names; check the indentation")
        return {name: Section(content, self.path(f"{key}.{name}"), self.source) for name, content in value.items()}

    def pairs(self, key: str, separators: str = "=") -> list[tuple[str, str | None]]:
        """Return the entries of a map, or of a list of NAME=value."""
        value = self.take(key) or {}
        if isinstance(value, Mapping):
            return [(name, None if it is None else self.as_text(f"{key}.{name}", it)) for name, it in value.items()]
        if not isinstance(value, list):
            self.reject(key, "must be a map, or a list of NAME=value")
        texts = (self.as_text(f"{key}[{index}]", each) for index, each in enumerate(value))
        split = ((text, *re.split(f"[{separators}]", text, maxsplit=1)) for text in texts)
        return [(str.__str__(name), derived(rest[0], text) if rest else None) for text, name, *rest in split]

    def file(self, text: str) -> Path:
        return Path(os.path.realpath(self.source.folder / os.path.expanduser(text.replace("\0", "?"))))  # noqa: PTH111

    def words(self, key: str) -> list[str] | None:
        """Split a text as Compose does. Unlike in a shell, a backslash in double quotes escapes any character."""
        value = self.text_or_list(key)
        if not isinstance(value, str):
            return value
        words = []
        position = 0
        while found := _WORD.match(value, position):
            parts = _WORD_PART.findall(found["word"])
            words.append("".join(a + b + re.sub(r"(?s)\\(.)", r"\1", quoted) + c for a, b, quoted, c in parts))
            position = found.end()
        if rest := value[position:].strip():
            if rest[0] in "\\'\"`()":
                self.reject(key, f"cannot be split into words at {rest[0]}; write it as a list")
            self.warn(key, "ends at its first ; & | < or >, as under Docker. To run all of it, use `sh -c`")
        return [derived(word, value) for word in words]

    def flag(self, key: str) -> bool:
        text = self.text(key).lower() or "false"
        return _FLAGS[text] if text in _FLAGS else self.reject(key, "must be true or false")

    def count(self, key: str, default: int) -> int:
        text = self.text(key) or "0"
        return int(text) or default if re.fullmatch("[0-9]{1,9}", text) else self.reject(key, "must be a whole number")

    def millicores(self, key: str) -> int | None:
        if not (text := self.text(key)):
            return None
        if not re.fullmatch(_NUMBER, text) or 0 < Decimal(text) * 1000 < 1:
            self.reject(key, f"must be a number of CPUs above 0, such as 0.5, not {text!r}")
        return int(Decimal(text) * 1000) or None  # For Docker, 0 is the same as no value.

    def size_bytes(self, key: str) -> int | None:
        return size_bytes(self.text(key), self.path(key))

    def seconds(self, key: str, default: float) -> float:
        text = self.text(key)
        if text != "0" and _DURATION_PART.sub("", text):
            self.reject(key, f"must be a duration, such as 30s or 1m30s, not {text!r}")
        return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in _DURATION_PART.findall(text)) or default
