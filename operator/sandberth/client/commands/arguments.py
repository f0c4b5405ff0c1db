"""Validates the arguments of `exec` and `process`. It does no I/O."""

import math
import os
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import timedelta
from typing import Literal

Words = Sequence[str] | Sequence[str | os.PathLike[str]]
Env = Mapping[str, str] | Mapping[str, str | None] | None
Timeout = float | timedelta | None
User = str | int | None
KillScope = Literal["all", "group", "foreground"]

# Linux accepts arguments and variables of 128 KiB each, including a final zero, and by default of 2 MiB in total.
MAX_WORD_BYTES = 128 * 1024 - 1
_MAX_TOTAL_BYTES = 2 * 2**20
_OVERHEAD_BYTES = 9  # Linux also counts a final zero byte and an 8-byte pointer for each argument and variable.
_NOT_A_COMMAND = 'a command is a list of words, such as ["sh", "-c", "echo $HOME"]'


@dataclass(frozen=True, slots=True)
class Command:
    """A command, and how to run it. A variable with the value None is removed."""

    words: tuple[str, ...]
    container: str
    env: Mapping[str, str | None] = field(default_factory=dict)
    default_env: Mapping[str, str] = field(default_factory=dict)  # For what neither `env` nor the container sets.
    cwd: str = ""
    user: str = ""
    timeout_seconds: float | None = None
    stdin: bool = False
    input: bytes | None = None  # With `stdin`, all of the input if it is known in advance.
    tty: bool = False
    is_resumable: bool = False  # Whether it keeps running after a lost connection.
    detach: bool = False
    kill: KillScope = "all"  # Which of its processes a timeout or cancellation ends.
    # If the command is one of the client's internal scripts, `purpose` describes it in error messages in place of its
    # text. Such a script looks for programs in the standard folders, whatever the container's PATH is.
    purpose: str = ""
    # A probe does nothing, so it is never killed. Its result covers all kills for memory since its container started.
    is_probe: bool = False

    @property
    def display_words(self) -> tuple[str, ...]:
        return (self.purpose,) if self.purpose else self.words


def command_of(words: object, container: str, *, env: object, cwd: object, user: object, timeout: object) -> Command:
    """Return the command for a caller's arguments. Raises TypeError and ValueError, which name the argument."""
    folder = "" if cwd is None else _word("cwd", cwd)
    return Command(
        words=_words_of(words),
        container=container,
        env=_variables_of(env),
        cwd=folder,
        user=user_of(user),
        timeout_seconds=seconds_of(timeout),
    )


def _words_of(command: object) -> tuple[str, ...]:
    """Return a command as strings. Raises TypeError, or ValueError if Linux could not start it."""
    if isinstance(command, str | bytes) or not isinstance(command, Iterable):
        raise TypeError(_NOT_A_COMMAND)
    given = list(command)
    if not given:
        raise TypeError(_NOT_A_COMMAND)
    words = tuple(_word(f"command[{index}]", word) for index, word in enumerate(given))
    _check_total_size("command", words)
    return words


def _variables_of(env: object) -> dict[str, str | None]:
    """Return environment variables as strings, or None for those to remove. Raises TypeError and ValueError."""
    if not env:
        return {}
    if not isinstance(env, Mapping):
        raise TypeError(f'env must be a dict, such as {{"NAME": "value"}}, not {type(env).__name__}')
    if not all(_is_variable_name(name) for name in env):
        # Leave the variable's name out of the error, because a name given as "NAME=value" may hold a secret.
        raise ValueError('env has an invalid name; a name is a string without "=" that does not start with "-"')
    variables: dict[str, str | None] = {}
    for name, value in env.items():
        if value is None:
            variables[name] = None
        else:
            variables[name] = _word(f"env[{name!r}]", value, prefix=f"{name}=")
    _check_total_size("env", [f"{name}={value}" for name, value in variables.items()])
    return variables


def _is_variable_name(name: object) -> bool:
    if not isinstance(name, str) or not name:
        return False
    return "=" not in name and "\0" not in name and not name.startswith("-")


def user_of(user: object) -> str:
    """Return USER or USER:GROUP, or "" for the container's own user. Raises TypeError and ValueError."""
    if isinstance(user, bool) or not isinstance(user, str | int | None):
        raise TypeError(f'user must be a name, a UID or "USER:GROUP", not {type(user).__name__}')
    text = "" if user is None else _word("user", user)
    if text.startswith(("-", ":")):
        raise ValueError(f'user must be a name, a UID or "USER:GROUP", not {text!r}')
    return text


def seconds_of(timeout: object) -> float | None:
    """Return a timeout in seconds, or None for no limit. Raises TypeError and ValueError."""
    if timeout is None:
        return None
    if isinstance(timeout, timedelta):
        return timeout.total_seconds()
    if isinstance(timeout, bool) or not hasattr(timeout, "__float__"):
        raise TypeError(f"timeout must be seconds, a timedelta or None, not {type(timeout).__name__}")
    seconds = float(timeout)
    if math.isnan(seconds):
        raise ValueError("timeout must be seconds, a timedelta or None, not NaN")
    return None if seconds == math.inf else seconds


def bytes_of(argument: str, content: object) -> bytes:
    """Return text as UTF-8, or the bytes of a buffer. Raises TypeError."""
    if isinstance(content, str):
        return content.encode("utf-8", "surrogateescape")
    if isinstance(content, bytes):
        return content
    try:
        return bytes(memoryview(content))  # type: ignore[arg-type]
    except TypeError:
        hint = "; call its read() first" if hasattr(content, "read") else ""
        raise TypeError(f"{argument} must be text or bytes, not {type(content).__name__}{hint}") from None


def check_kill_scope(kill: object) -> None:
    if kill not in ("all", "group", "foreground"):
        raise ValueError(f'kill must be "all", "group" or "foreground", not {kill!r}')


def check_byte_limit(argument: str, limit: object) -> None:
    """Raise TypeError or ValueError unless `limit` is a number of bytes."""
    if isinstance(limit, bool) or not hasattr(limit, "__float__"):
        raise TypeError(f"{argument} must be a number of bytes, not {type(limit).__name__}")
    number = float(limit)
    if math.isnan(number) or number < 0:
        raise ValueError(f"{argument} must be a number of bytes, not {limit}")


def _word(argument: str, value: object, *, prefix: str = "") -> str:
    """Return a value as a string that Linux can pass to a program. `prefix` counts towards its size."""
    if isinstance(value, str | bytes | os.PathLike):
        text = os.fsdecode(value)
    elif isinstance(value, int | float):
        text = str(value)
    else:
        raise TypeError(f"{argument} must be a string or a path, not {type(value).__name__}")
    if "\0" in text:
        raise ValueError(f"{argument} contains a zero byte, which Linux cannot pass; use stdin or a file")
    size = _size_bytes(argument, prefix + text)
    if size > MAX_WORD_BYTES:
        raise ValueError(f"{argument} has {size} bytes, and Linux allows {MAX_WORD_BYTES}; use stdin or a file")
    return text


def _check_total_size(argument: str, words: Iterable[str]) -> None:
    size = sum(_size_bytes(argument, word) + _OVERHEAD_BYTES for word in words)
    if size > _MAX_TOTAL_BYTES:
        raise ValueError(f"{argument} takes {size} bytes, and Linux allows {_MAX_TOTAL_BYTES}; use stdin or a file")


def _size_bytes(argument: str, text: str) -> int:
    try:
        return len(text.encode("utf-8", "surrogateescape"))
    except UnicodeEncodeError:
        raise ValueError(f"{argument} is not valid Unicode") from None
