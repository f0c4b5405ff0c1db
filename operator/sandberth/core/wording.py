"""Helpers for the text of messages."""


def counted(count: int, one: str, many: str = "") -> str:
    """Return a number with its noun: `1 node`, `3 nodes`."""
    plural = many or f"{one}s"
    noun = one if count == 1 else plural
    return f"{count} {noun}"


def printable(text: str) -> str:
    """Return the text with control characters escaped, including line breaks."""
    if text.isprintable():
        return text
    return "".join(char if char.isprintable() else char.encode("unicode_escape").decode() for char in text)


def one_line(text: str) -> str:
    """Return the text as one printable line."""
    return printable(" ".join(text.splitlines()))
