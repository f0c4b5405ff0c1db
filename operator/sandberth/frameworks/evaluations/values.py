"""Finds a value that cannot reach a program unchanged. It does no I/O.

Docker cannot start a container with such a value. Here the container may only wait, so that each command would fail
instead, and the sample would be graded.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, NamedTuple

from sandberth.client import SandboxFields
from sandberth.client.commands.arguments import MAX_WORD_BYTES
from sandberth.client.expansion import Escaped
from sandberth.frameworks.evaluations.plan import Plan

# A Secret holds this much. It is also half of what Linux allows for a container's and a command's values together.
_MAX_TOTAL_BYTES = 2**20


class _Value(NamedTuple):
    subject: str
    """What an error calls it."""
    text: str
    """What Linux gets. For a variable, that includes its name."""


def problem_of_plan(plan: Plan) -> str:
    """Return why a variable or a word of a sample's services cannot be passed, or "" if all can."""
    problems = [_problem_of(_values_in_pod(plan.fields))]
    for service in plan.services:
        problems.append(problem_of_variables(service.env))
        problems.append(_problem_of(_words(service.program)))
        if service.health_check:
            problems.append(_problem_of(_words(service.health_check.command)))
    return next(filter(None, problems), "")


def problem_of_variables(variables: Mapping[str, str]) -> str:
    """Return why one of a command's variables cannot be passed, or "" if all can."""
    for name in variables:
        if name.startswith("-"):  # The program `env` would take it for an option.
            return f'the name of the variable {name} starts with "-"; rename it'
    return _problem_of(_variable(name, value) for name, value in variables.items())


def _problem_of(values: Iterable[_Value]) -> str:
    sizes: list[tuple[int, str]] = []
    for subject, text in values:
        try:
            size = len(text.encode())
        except UnicodeEncodeError:
            return f"{subject} is not valid UTF-8; pass it in a file"
        if "\0" in text:
            return f"{subject} contains a zero byte, which Linux cannot pass; pass it in a file"
        if size > MAX_WORD_BYTES:
            return f"{subject} has {size} bytes, and Linux allows {MAX_WORD_BYTES}; pass it in a file"
        sizes.append((size, subject))
    if sum(size for size, _ in sizes) > _MAX_TOTAL_BYTES:
        _, largest = max(sizes)
        return f"{largest} is the largest of values that exceed 1 MiB in total; pass some in files"
    return ""


def _values_in_pod(fields: SandboxFields) -> Iterator[_Value]:
    containers: list[Mapping[str, Any]] = [fields]
    if "template" in fields:
        spec = fields["template"]["spec"]
        containers = _entries(spec.get("initContainers"), dict) + _entries(spec["containers"], dict)
    for container in containers:
        env = container.get("env")
        if not isinstance(env, Mapping):
            env = {str(each.get("name")): each.get("value") for each in _entries(env, dict)}
        yield from (_variable(name, _unescaped(value)) for name, value in env.items())
        for key in ("command", "args"):
            yield from _words(map(_unescaped, _entries(container.get(key), str)))


def _entries(value: object, kind: type) -> list[Any]:
    """Return the well-formed entries of a list. A manifest can have any form, and the cluster will name its mistake."""
    return [each for each in value if isinstance(each, kind)] if isinstance(value, list) else []


def _variable(name: str, value: str) -> _Value:
    return _Value(f"the variable {name}", f"{name}={value}")


def _words(words: Iterable[str]) -> Iterator[_Value]:
    for number, word in enumerate(words, start=1):
        yield _Value(f"word {number} of a service's command", word)


def _unescaped(text: str) -> str:
    return text.replace("$$", "$") if isinstance(text, Escaped) else text
