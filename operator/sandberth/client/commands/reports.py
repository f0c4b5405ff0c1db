"""Reads the wrapper's reports out of a command's output. It does no I/O."""

import re
from typing import NamedTuple

from sandberth.client.commands.process import OutOfMemory

# The byte is rare in text, so the client seldom has to hold output back to check for a report.
_SEPARATOR = b"\x1e"
_REPORT = re.compile(
    rb"(?:start (?P<wrapper_pid>\d{1,10}) (?P<pid>\d{1,10}) (?P<started>\d{1,12}(?:\.\d\d)?)"
    rb"|end (?P<code>\d{1,3}) (?P<ended>\d{1,12}(?:\.\d\d)?) (?P<shell>next|last)(?P<memory> node| unsure)?"
    rb"|pulse)\x1e"
)
_CAUSES: dict[bytes, OutOfMemory] = {b" node": "node", b" unsure": "sandbox-or-node"}
_MAX_REPORT_BYTES = 45
_MAX_MESSAGE_BYTES = 2_000


class Start(NamedTuple):
    wrapper_pid: int
    pid: int  # It is 0 in a container without /proc.
    uptime_seconds: float


class End(NamedTuple):
    exit_code: int
    uptime_seconds: float
    takes_next: bool  # Whether the shell can run another command.
    out_of_memory: OutOfMemory | None = None


class StreamReader:
    """Separates a command's output from the wrapper's reports in one stream, however it is split into chunks."""

    def __init__(self, token: str) -> None:
        self.start: Start | None = None
        self.end: End | None = None
        # What the shell printed before the command started, such as the reason why it could not start.
        self.before_start = b""
        self._prefix = _SEPARATOR + token.encode()
        self._held_back = b""

    def feed(self, chunk: bytes) -> bytes:
        """Return the part of a chunk that the command printed. Bytes that may start a report are held back."""
        output = b""
        data = self._held_back + chunk
        self._held_back = b""
        while data and self.end is None:
            position = self._report_position(data)
            if self.start is None:
                self.before_start = (self.before_start + data[:position])[:_MAX_MESSAGE_BYTES]
            else:
                output += data[:position]
            report = _REPORT.match(data, position + len(self._prefix)) if position < len(data) else None
            if report is None:
                self._held_back = data[position:]
                break
            if report["pid"]:
                self.start = Start(int(report["wrapper_pid"]), int(report["pid"]), float(report["started"]))
            elif report["code"]:
                takes_next = report["shell"] == b"next"
                self.end = End(int(report["code"]), float(report["ended"]), takes_next, _CAUSES.get(report["memory"]))
            data = data[report.end() :]
        return output

    def _report_position(self, data: bytes) -> int:
        """Return the position of the first complete or incomplete report, or the length of `data`."""
        start = data.find(self._prefix)
        while start >= 0:
            rest = start + len(self._prefix)
            if _REPORT.match(data, rest) or len(data) - rest < _MAX_REPORT_BYTES:
                return start
            start = data.find(self._prefix, rest)
        start = data.rfind(_SEPARATOR, -len(self._prefix))
        return start if start >= 0 and self._prefix.startswith(data[start:]) else len(data)
