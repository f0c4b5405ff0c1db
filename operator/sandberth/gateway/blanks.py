"""Keeps long runs of blanks away from h11. It needs quadratic time to reject such a line: many seconds for 64 KiB."""

_MANY = b" " * 128
_AS_BLANKS = bytes.maketrans(b"\t\r\n", b"   ")  # A header may be folded over several lines.


def cut_after_many(data: bytes) -> bytes:
    """Return what h11 may get at once. It passes blanks in a body on, but waits for the end of a line that has them."""
    before, blanks, _ = data.translate(_AS_BLANKS).partition(_MANY)
    return data[: len(before) + len(blanks)]


def ends_with_many(data: bytes) -> bool:
    return data[-len(_MANY) :].translate(_AS_BLANKS) == _MANY
