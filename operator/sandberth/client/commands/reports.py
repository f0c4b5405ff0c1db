"""Reads the wrapper's reports out of a command's output. It does no I/O."""

import re
from typing import NamedTuple

from sandberth.client.commands.connections import Chunk, Stream
from sandberth.client.commands.state import OutOfMemory

# The byte is rare in text, so the client seldom has to hold output back to check for a report.
_SEPARATOR = b"\x1e"
# A report is the separator, the token, and then one of these three forms.
_REPORT = re.compile(
    rb"(?:start (?P<wrapper_pid>\d{1,10}) (?P<pid>\d{1,10}) (?P<started>\d{1,12}(?:\.\d\d)?)"
    rb"|end (?P<code>\d{1,3}) (?P<ended>\d{1,12}(?:\.\d\d)?) (?P<shell>next|last)(?P<memory> node| unsure)?"
    rb"|pulse)\x1e"
)
_OUT_OF_MEMORY_CAUSES: dict[bytes, OutOfMemory] = {b" node": "node", b" unsure": "sandbox-or-node"}
_MAX_REPORT_BYTES = 45
_MAX_MESSAGE_BYTES = 2_000


class StartReport(NamedTuple):
    wrapper_pid: int
    pid: int  # It is 0 in a container without /proc.
    uptime_seconds: float


class End(NamedTuple):
    exit_code: int
    uptime_seconds: float
    is_shell_reusable: bool
    out_of_memory: OutOfMemory | None = None


class StreamReader:
    """Separates a command's output from the wrapper's reports in one stream, however it is split into chunks."""

    def __init__(self, token: str) -> None:
        self.start: StartReport | None = None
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
            if position == len(data):
                break  # There is no report.
            report = _REPORT.match(data, position + len(self._prefix))
            if report is None:  # The next chunk may complete it.
                self._held_back = data[position:]
                break
            self._record(report)
            data = data[report.end() :]
        return output

    def _record(self, report: re.Match[bytes]) -> None:
        """Store a start or an end report. A pulse only keeps the connection alive."""
        if report["pid"]:
            self.start = StartReport(
                wrapper_pid=int(report["wrapper_pid"]),
                pid=int(report["pid"]),
                uptime_seconds=float(report["started"]),
            )
        elif report["code"]:
            self.end = End(
                exit_code=int(report["code"]),
                uptime_seconds=float(report["ended"]),
                is_shell_reusable=report["shell"] == b"next",
                out_of_memory=_OUT_OF_MEMORY_CAUSES.get(report["memory"]),
            )

    def _report_position(self, data: bytes) -> int:
        """Return the position of the first complete or incomplete report, or the length of `data`."""
        start = data.find(self._prefix)
        while start >= 0:
            after_prefix = start + len(self._prefix)
            may_be_incomplete = len(data) - after_prefix < _MAX_REPORT_BYTES
            if may_be_incomplete or _REPORT.match(data, after_prefix):
                return start
            start = data.find(self._prefix, after_prefix)
        # The data may also end in the middle of a prefix.
        start = data.rfind(_SEPARATOR, -len(self._prefix))
        if start >= 0 and self._prefix.startswith(data[start:]):
            return start
        return len(data)


class Reports:
    """The reports on all streams of a command."""

    def __init__(self, token: str, *, tty: bool) -> None:
        streams: tuple[Stream, ...] = ("stdout",) if tty else ("stdout", "stderr")
        self._readers = {stream: StreamReader(token) for stream in streams}

    def feed(self, chunk: Chunk) -> bytes:
        """Return the part of a chunk that the command printed."""
        return self._readers[chunk.stream].feed(chunk.data)

    @property
    def start(self) -> StartReport | None:
        """The start report, once it has arrived on any stream."""
        for reader in self._readers.values():
            if reader.start is not None:
                return reader.start
        return None

    @property
    def end(self) -> End | None:
        """The end report, once it has arrived on all streams."""
        ends = [reader.end for reader in self._readers.values()]
        return None if None in ends else ends[0]

    @property
    def output_before_start(self) -> str:
        """What the shell or the container runtime printed before the command started."""
        output = b"".join(reader.before_start for reader in self._readers.values())
        return output.decode("utf-8", "replace").strip()
