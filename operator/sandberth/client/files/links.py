"""Finds the links that lead out of a downloaded folder. A later copy, or any other program, would follow them."""

import errno
import os
from pathlib import Path

from sandberth.client.files.paths import ON_WINDOWS


def may_lead_out(link_text: str, depth: int) -> bool:
    """Judge a link by its text, whatever other links arrive later. It lies `depth` folders below the copy's root."""
    is_windows_path = ON_WINDOWS and ("\\" in link_text or ":" in link_text)
    if link_text.startswith("/") or is_windows_path:
        return True
    parts = [part for part in link_text.split("/") if part not in {"", "."}]
    steps_up = parts.count("..")
    # With a link "self" to ".", "self/../key" is outside although it seems to stay.
    goes_up_after_a_name = ".." in parts[steps_up:]
    return steps_up > depth or goes_up_after_a_name


def leads_out(path: str, root: str) -> bool:
    """Follow an existing link. It may pass through one of the user's own, such as the `python` of a venv."""
    if _is_endless(path):  # No program can follow it, and `realpath` would exceed the recursion limit.
        return False
    return not Path(os.path.realpath(path)).is_relative_to(os.path.realpath(root))


def _is_endless(path: str) -> bool:
    """Return whether a link starts a loop, or a chain that is longer than the system follows."""
    try:
        Path(path).stat()
    except OSError as error:
        return error.errno == errno.ELOOP
    return False
