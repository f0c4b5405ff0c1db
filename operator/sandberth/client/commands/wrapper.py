"""Builds the shell script that runs a command in a container, and reads the script's reports. It does no I/O.

Kubernetes cannot be trusted with the end of a command. It reports success when a kubelet restarts, drops output that a
slow reader has not taken, waits for background processes, and has no way to kill. So every command runs in a wrapper,
`wrapper.sh` and `reuse.sh`, which the client sends to the input of `sh`:

1. The wrapper gives the command pipes of its own, which `cat` relays to the connection. So its output cannot reach a
   later command, and another user never gets hold of the shell's streams. Under gVisor, this also keeps large writes
   from being cut short.
2. It prints a start report on stdout and stderr. Only then does the client send input, unless that was small enough to
   be part of the script.
3. When the command ends, the wrapper prints an end report with the exit code on both streams. A report contains a
   random token, so the command's own output is never mistaken for one. Only end reports prove a result. If the
   command has left processes, an exit report comes first, and the end report once they close the pipes or after 2 s.
4. The report also says whether the shell takes another command. It does not if the command has read from the
   connection, or has left a process behind, which the next command's signals or timeout could otherwise hit.
5. After its last command, the wrapper waits until the client has read the reports and closes its input. If the command
   has used up the input, it can instead wait for a sleeping process, the holder, which the client then kills.

The wrapper also marks the command's processes, so that `kill.sh` can find them. The mark is a huge random value of the
limit on resident memory, which Linux ignores. Unlike a variable, it is inherited through `env -i`, and the processes of
other users show it too.
"""

import re
import secrets
import shlex
from dataclasses import dataclass, field
from importlib import resources
from typing import Final

from sandberth.client.commands.arguments import Command
from sandberth.client.errors import CwdUnavailable, ExecError, UserUnavailable

SHELLS: Final = ("/bin/sh", "sh")  # The container's PATH may lack /bin, and some images keep their shell elsewhere.
DONE: Final = b"done\n"  # The helper scripts built by `killing`, `releasing` and `probing` print this line on success.
# wrapper.sh inserts start and end messages into a command's output, delimited by this byte. The byte is rare in text,
# so the client seldom has to hold output back to check for a message.
_SEPARATOR = b"\x1e"
_REPORT = re.compile(rb"(?:start (\d{1,10})|end (\d{1,3}) (\d{1,10}) (next|last)|exit)\x1e")
_MAX_REPORT_BYTES = 25
# Input up to this size is part of the script. It fits into a pipe, and with escapes still into one argument of printf.
_MAX_EMBEDDED_BYTES = 32_000
_NEEDS_ESCAPE = re.compile(rb"[^\w \n.,:;=(){}/]")
_MAX_MESSAGE_BYTES = 2_000
_SMALLEST_MARK_KIB = 2**40
# wrapper.sh exits with these codes if it cannot switch to the requested user or working directory.
_WRONG_USER, _WRONG_CWD = 77, 78
# Starts a program in a session of its own and without the command's pipes, so that the shell can be used again.
# The second `setsid` forks, because it already leads a session. With `&` the program would ignore SIGINT.
_DETACH = """command -v "$1" >/dev/null || { echo "$1 was not found" >&2; exit 127; }
log=/proc/1/fd/1; [ -w $log ] || log=/dev/null
exec </dev/null >>$log 2>&1
setsid=$(command -v setsid) && exec "$setsid" "$setsid" "$@"
"$@" &"""


def _script(name: str) -> str:
    """Return a shell script of this package without its comment lines, which need not be sent."""
    lines = (line.strip() for line in resources.files(__package__).joinpath(name).read_text().splitlines())
    return "\n".join(line for line in lines if line and not line.startswith("#"))


_WRAPPER, _REUSE, _KILL = map(_script, ("wrapper.sh", "reuse.sh", "kill.sh"))


@dataclass(frozen=True, slots=True)
class Wrapper:
    command: Command
    may_reuse: bool = False
    token: str = field(default_factory=lambda: secrets.token_hex(16))
    mark_kib: int = field(default_factory=lambda: _SMALLEST_MARK_KIB + secrets.randbelow(_SMALLEST_MARK_KIB))

    def __post_init__(self) -> None:
        _env_arguments(self.command)  # Reject an impossible command before a shell is taken for it.

    @property
    def embeds_input(self) -> bool:
        return self.command.input is not None and len(self.command.input) <= _MAX_EMBEDDED_BYTES

    @property
    def streams_input(self) -> bool:
        """Whether the command reads from the connection. Anything else that is sent would be run by the shell."""
        return self.command.stdin and not self.embeds_input

    def script(self, *, is_first: bool) -> str:
        """Return what to send. It is one compound command, so a shell runs nothing if it gets only a part."""
        command = self.command
        user, _, group = command.user.partition(":")
        removed, added = _env_arguments(command)
        words = ("/bin/sh", "-c", _DETACH, "sh", *command.words) if command.detach else command.words
        variables = {
            "token": self.token,
            "mark": str(self.mark_kib),
            "streams": "4" if command.tty else "4 6",
            "wrong_user": str(_WRONG_USER),
            "wrong_cwd": str(_WRONG_CWD),
            "cwd": command.cwd,
            "user": user,
            "group": group,
            "env_removed": shlex.join(removed),
            "env_added": shlex.join(added),
            "env_can_start": "yes" * _env_can_start(command),
            "stdin": "yes" * bool(self.streams_input),
            "has_input": "yes" * self.embeds_input,
            "input": _printf_format(command.input or b"") if self.embeds_input else "",
            "may_reuse": "yes" * bool(self.may_reuse),
            "detaches": "yes" * bool(command.detach),
            "lossless": "yes" * bool(command.lossless),
            "is_own_script": "yes" * bool(command.purpose),
        }
        lines = [
            _WRAPPER * is_first,
            _REUSE * (is_first and not command.tty),
            *(f"sb_{name}={shlex.quote(value)}" for name, value in variables.items()),
            f"{'sb_run_in_terminal' if command.tty else 'sb_run'} {shlex.join(words)}",
        ]
        return "{\n" + "\n".join(lines) + "\n}\n"

    def shell_command(self, shell: str) -> list[str]:
        """Return the command that reads the script from its input."""
        return [shell, "-s", str(self.mark_kib * 1024)]

    def killing(self, pid: int | None, *, with_grace: bool) -> str:
        """Return a script that kills the wrapper with this process ID, and all processes of its command."""
        return f"set -- {pid or 'none'} {self.mark_kib * 1024} {'yes' * with_grace}\n{_KILL}"


def refusal(exit_code: int, message: str) -> ExecError:
    """Return the error for a wrapper that has reported an end without a start."""
    return {_WRONG_USER: UserUnavailable, _WRONG_CWD: CwdUnavailable}.get(exit_code, ExecError)(message)


def confirming(token: str) -> bytes:
    """Return the line to which an idle shell answers with `token`."""
    return f"sb_confirm {token}\n".encode()


def releasing(holder: int) -> str:
    """Return a script that kills a wrapper's holder."""
    return f"kill -9 {holder}; echo done"


def probing() -> str:
    """Return a script that only shows that its container runs."""
    return "echo done"


def without_shell(command: Command) -> tuple[str, ...]:
    """Return the words that start a command in an image without a shell. Raises ExecError if that is impossible."""
    if command.user:
        raise UserUnavailable("user= needs a shell, and the image has no sh")
    if command.detach:
        raise ExecError("detach= needs a shell, and the image has no sh")
    if command.cwd:
        raise CwdUnavailable("cwd= needs a shell, and the image has no sh")
    removed, added = _env_arguments(command)
    return ("env", *removed, *added, *command.words) if command.env else command.words


def _printf_format(content: bytes) -> str:
    return _NEEDS_ESCAPE.sub(lambda match: b"\\%03o" % match[0][0], content).decode()


def _env_arguments(command: Command) -> tuple[list[str], list[str]]:
    """Return the arguments with which the program `env` removes, and then adds, the command's variables."""
    if command.env and not _env_can_start(command):
        raise ExecError('env= needs a command name that has no "=" and does not start with "-"')
    removed = [word for name, value in command.env.items() if value is None for word in ("-u", name)]
    return removed, [f"{name}={value}" for name, value in command.env.items() if value is not None]


def _env_can_start(command: Command) -> bool:
    """Return whether the program `env` would read the command's first word as a program."""
    return "=" not in command.words[0] and not command.words[0].startswith("-")


class StreamReader:
    """Separates a command's output from the wrapper's reports in one stream, however it is split into chunks."""

    def __init__(self, token: str) -> None:
        self.pid: int | None = None  # The process ID of wrapper.sh, which it prints before it starts the command.
        self.has_exited = False  # The command is over, but what it has left may still print.
        self.exit_code: int | None = None
        # The process ID of a `sleep` that keeps wrapper.sh running, or 0 if there is none. It keeps the connection open
        # until all output has arrived, and the client kills it once the command has ended.
        self.holder = 0
        self.takes_next = False  # Whether the shell can run another command.
        # What the shell printed before the command started, such as the reason why it could not start.
        self.before_start = b""
        self._prefix = _SEPARATOR + token.encode()
        self._held_back = b""

    def feed(self, data: bytes) -> bytes:
        """Return the part of a chunk that the command printed. Bytes that may start a report are held back."""
        output = b""
        data, self._held_back = self._held_back + data, b""
        while data and self.exit_code is None:
            start = self._report_start(data)
            if self.pid is None:
                self.before_start = (self.before_start + data[:start])[:_MAX_MESSAGE_BYTES]
            else:
                output += data[:start]
            report = _REPORT.match(data, start + len(self._prefix)) if start < len(data) else None
            if report is None:
                self._held_back = data[start:]
                break
            if report[1]:
                self.pid = int(report[1])
            elif not report[2]:
                self.has_exited = True
            else:
                self.exit_code, self.holder, self.takes_next = int(report[2]), int(report[3]), report[4] == b"next"
            data = data[report.end() :]
        return output

    def _report_start(self, data: bytes) -> int:
        """Return the position of the first complete or incomplete report, or the length of `data`."""
        start = data.find(self._prefix)
        while start >= 0:
            rest = start + len(self._prefix)
            if _REPORT.match(data, rest) or len(data) - rest < _MAX_REPORT_BYTES:
                return start
            start = data.find(self._prefix, rest)
        start = data.rfind(_SEPARATOR, -len(self._prefix))
        return start if start >= 0 and self._prefix.startswith(data[start:]) else len(data)
