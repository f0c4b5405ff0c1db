"""Finds programs that are either installed, or unpacked from Debian's packages by .ci/unpack."""

import os
import shutil

from sandberth.lab.cluster.places import cache_directory


def command_for(name):
    """Return the command that runs a program, or None if it is missing."""
    if installed := shutil.which(name, path=f"{os.environ['PATH']}:/usr/sbin"):
        return [installed]
    unpacked = cache_directory() / name / "usr"
    if program := shutil.which(name, path=unpacked / "bin"):
        return ["env", f"LD_LIBRARY_PATH={unpacked / 'lib'}", program]
    return None
