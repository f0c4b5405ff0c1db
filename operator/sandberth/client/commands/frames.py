"""Encodes what the client tells the wrapper's listener (`listen.sh`) while a command runs. It does no I/O.

A frame starts with a line of a key, a kind and sometimes a value:

    KEY text FORMAT   a little input, which the shell's own printf passes on without starting a program
    KEY bytes COUNT   this many bytes of input follow
    KEY end           the input is complete
    KEY done          the client has read the end report

Each frame is one websocket message, so a cancelled write never leaves half of one.
"""

import re
from collections.abc import Iterator

from sandberth.client.channels import Channel

_MAX_TEXT_BYTES = 256
_MAX_FRAME_BYTES = 2**19
_NEEDS_ESCAPE = re.compile(rb"[^\w.,:;=(){}/]")


def of_input(key: str, content: bytes) -> Iterator[bytes]:
    for start in range(0, len(content), _MAX_FRAME_BYTES):
        piece = content[start : start + _MAX_FRAME_BYTES]
        if len(piece) <= _MAX_TEXT_BYTES:
            yield _line(key, f"text {printf_format(piece, _NEEDS_ESCAPE)}")
        else:
            yield _line(key, f"bytes {len(piece)}") + piece


def end(key: str) -> bytes:
    return _line(key, "end")


def done(key: str) -> bytes:
    return _line(key, "done")


def printf_format(content: bytes, needs_escape: re.Pattern[bytes]) -> str:
    """Return a format string for which the shell's printf prints `content`."""
    return needs_escape.sub(_octal_escape, content).decode()


def _octal_escape(match: re.Match[bytes]) -> bytes:
    return b"\\%03o" % ord(match[0])


def _line(key: str, text: str) -> bytes:
    return bytes([Channel.STDIN]) + f"{key} {text}\n".encode()
