"""Remembers how much of a log has been delivered, so that another stream can continue it. It does no I/O.

Kubernetes cannot start a log at a byte offset, only at a whole second. So each stream is requested with timestamps, and
starts a little too early. The position is an anchor and the number of bytes received from the anchor on. The anchor is
the first line that has the newest timestamp so far. This works although several lines can have the same timestamp, and
although lines of stdout and stderr can be slightly out of order.

The kubelet puts a timestamp only at the start of a line, even if the node stores a long line in several parts.
Source: k8s.io/cri-client, package logs.
"""

import re
from datetime import UTC, datetime, timedelta

_LINE_START = re.compile(rb"\n(?P<time>\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d\.\d{9}(?:Z|[+-]\d\d:\d\d)) ")
_SAMPLE_BYTES = 4_096
_MAX_ERROR_BYTES = 1_024
# Timestamps in a log can be slightly out of order, so a resumed log stream starts this long before the newest timestamp
# received.
_MAX_DISORDER = timedelta(seconds=1)


class LogPosition:
    """Turns the chunks of overlapping log streams into one log. Call `begin_stream` before each stream."""

    def __init__(self, *, keeps_timestamps: bool) -> None:
        self.gaps = 0  # How often a reopened log stream lacked the anchor, as after a log rotation.
        self._keeps_timestamps = keeps_timestamps
        self._anchor_time = b""
        self._received_bytes = 0
        # The first bytes from the anchor on, by which it is found in a reopened stream. Its timestamp is not enough,
        # because several lines may share it.
        self._sample = b""
        self.begin_stream()

    def begin_stream(self) -> None:
        """Expect the start of a stream that was requested with `since_time`."""
        self._is_searching = bool(self._anchor_time)
        self._skip_bytes = self._received_bytes
        # The last byte that was processed, and then the bytes that are held back until the next chunk. That first byte
        # is kept because `_LINE_START` needs the newline before a timestamp. A stream starts as if after a newline.
        self._held = b"\n"

    @property
    def since_time(self) -> str | None:
        """The `sinceTime` for the next stream, or None if no line with a timestamp has arrived."""
        if not self._anchor_time:
            return None
        moment = datetime.fromisoformat(self._anchor_time.decode()) - _MAX_DISORDER
        return moment.astimezone(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")

    @property
    def node_error(self) -> str:
        """After a stream has ended, the error that the kubelet appended to it without a timestamp, or ""."""
        _, newline, rest = self._held[-_MAX_ERROR_BYTES:].rpartition(b"\n")
        may_be_a_timestamp = rest[:1].isdigit()
        if not newline or may_be_a_timestamp:
            return ""
        return rest.decode("utf-8", "replace")

    def ends_with(self, line: bytes) -> bool:
        """Return whether `line`, which has a timestamp, is the anchor and nothing has arrived after it."""
        return bool(self._anchor_time) and line == self._sample and len(line) == self._received_bytes

    def advance(self, chunk: bytes) -> bytes:
        """Take the next chunk of the stream, and return the bytes in it that have not been delivered yet."""
        # Throughout, the first byte of `text` is not new. It only shows whether the second one starts a line.
        text = self._held + chunk
        if self._is_searching:
            text = self._from_anchor(text)
            if not text:
                return b""
        skipped = min(self._skip_bytes, len(text) - 1)
        self._skip_bytes -= skipped
        text = self._hold_back_undecided(text[skipped:])
        # One `split` finds the timestamps and removes them: [content, timestamp, content, timestamp, ..., content].
        parts = _LINE_START.split(text)
        contents = parts[::2]
        timestamps = parts[1::2]
        self._record(text, newest_time=max(timestamps, default=b""))
        output = text if self._keeps_timestamps else b"\n".join(contents)  # `split` has removed the newlines too.
        return output[1:]

    def _record(self, text: bytes, newest_time: bytes) -> None:
        """Count the new bytes of `text` as received. If it has a newer timestamp, that line becomes the anchor."""
        start = 1
        if newest_time > self._anchor_time:
            start = text.index(b"\n" + newest_time) + 1
            self._anchor_time = newest_time
            self._sample = b""
            self._received_bytes = 0
        missing_sample_bytes = _SAMPLE_BYTES - len(self._sample)
        self._sample += text[start : start + missing_sample_bytes]
        self._received_bytes += len(text) - start

    def _from_anchor(self, text: bytes) -> bytes:
        """Return a newline and the text from the anchor on, or b"" if the anchor has not arrived yet."""
        # In a reopened log stream, the anchor is not always preceded by a newline. The node stores a long line in
        # several parts, and `sinceTime` may have filtered out the preceding line's last part.
        start = text.find(self._sample)
        if start < 0:
            newer = self._first_line_after_anchor(text)
            if newer is None:
                self._held = text[-_SAMPLE_BYTES:]
                return b""
            # The stream has passed the anchor's time without the anchor, so continue at the newer line.
            self.gaps += 1
            start = newer.start("time")
            self._skip_bytes = 0
        self._is_searching = False
        return b"\n" + text[start:]

    def _first_line_after_anchor(self, text: bytes) -> re.Match[bytes] | None:
        for line_start in _LINE_START.finditer(text):
            if line_start["time"] > self._anchor_time:
                return line_start
        return None

    def _hold_back_undecided(self, text: bytes) -> bytes:
        """Return the text without a last line that may be the start of a timestamp or an error of the kubelet."""
        newline = text.rfind(b"\n", -_MAX_ERROR_BYTES)  # A longer last line can be neither, so search only the end.
        is_last_line_undecided = newline >= 0 and not _LINE_START.match(text, newline)
        end = newline + 1 if is_last_line_undecided else len(text)
        self._held = text[end - 1 :]  # This includes the last byte that is returned.
        return text[:end]
