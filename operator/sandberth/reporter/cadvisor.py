"""Parses each Pod's shared memory out of the kubelet's /metrics/cadvisor.

The kernel counts shared memory (tmpfs, /dev/shm, and nearly all that gVisor and Kata use) as cache, although it cannot
drop it. But it keeps it on neither of its two lists of file pages. So for a Pod's cgroup

    shared memory = cache - active file - inactive file

The alternatives are wrong. The working set minus active files counts dentries, and gVisor's own figure includes mapped
files. Dividing the node's figure among its Pods fails beside Pods that read files.

A line of the response gives one of these for one cgroup, followed by a timestamp:

    container_memory_cache{container="",id="/kubepods/burstable/pod0a1b...",image="",...} 7.340032e+08 1798761600000
"""

import re
from collections import defaultdict
from collections.abc import Iterable
from typing import Final

from sandberth.core.errors import SandberthError

_CACHE: Final = b"cache"
_ACTIVE_FILE: Final = b"total_active_file_bytes"
_INACTIVE_FILE: Final = b"total_inactive_file_bytes"
_FIGURES: Final = (_CACHE, _ACTIVE_FILE, _INACTIVE_FILE)

# Searching for the newline before a line is much faster than matching "^" at each position.
_WANTED_LINE: Final = re.compile(rb"\ncontainer_memory_(?:%b)\{.*" % b"|".join(_FIGURES))
_SAMPLE: Final = re.compile(rb"container_memory_(?P<figure>\w+)\{(?P<labels>.*)\} (?P<amount>\S+)(?: \d+)?")
_CGROUP_LABEL: Final = re.compile(rb'(?:^|,)id="(?P<path>[^"]*)"')
# A Pod's cgroup is named podUID, or under systemd kubepods-burstable-podUID.slice with "_" for each "-" of the UID.
# The UID of a static Pod is a hash without dashes.
_POD_CGROUP: Final = re.compile(rb"pod(?P<uid>[0-9a-f_-]{32,36})(?:\.slice)?$")
_MAX_LINE_BYTES: Final = 2**16
_MAX_KEPT_BYTES: Final = 4 * 2**20  # The wanted lines of 250 Pods take 0.7 MiB.
_MAX_AMOUNT: Final = 2**63


def wanted_lines(pieces: Iterable[bytes]) -> bytes:
    """Return the lines that `read_shared_memory` needs, without ever holding the whole response.

    Raises SandberthError if they are too many, as parsing them would hold up the report.
    """
    kept = bytearray()
    unfinished = b"\n"  # The last line so far, with the newline before it.
    for piece in pieces:
        text = unfinished + piece
        last_newline = text.rfind(b"\n")
        if last_newline < 0:  # This is the rest of an overlong line.
            continue
        kept += b"".join(_WANTED_LINE.findall(text, 0, last_newline))
        if len(kept) > _MAX_KEPT_BYTES:
            raise SandberthError(f"its lines on memory are larger than {_MAX_KEPT_BYTES // 2**20} MiB")
        unfinished = text[last_newline:]
        if len(unfinished) > _MAX_LINE_BYTES:
            unfinished = b""
    return bytes(kept) + b"\n"


def read_shared_memory(content: bytes) -> dict[str, int]:
    """Return bytes by Pod UID. A Pod is left out unless all three of its figures can be read."""
    pods: dict[str, dict[bytes, int]] = defaultdict(dict)
    *lines, _unfinished = content.split(b"\n")
    for line in lines:
        sample = _SAMPLE.fullmatch(line)
        if sample is None or sample["figure"] not in _FIGURES:
            continue
        uid = _pod_uid(sample["labels"])
        amount = _bytes(sample["amount"])
        if uid is not None and amount is not None:
            pods[uid][sample["figure"]] = amount

    complete = {uid: figures for uid, figures in pods.items() if len(figures) == len(_FIGURES)}
    return {uid: _shared_bytes(figures) for uid, figures in complete.items()}


def _pod_uid(labels: bytes) -> str | None:
    """Return the UID if the labels name a Pod's own cgroup.

    The cgroups below it are those of its containers, or of the Pods of a cluster that runs inside it.
    """
    label = _CGROUP_LABEL.search(labels)
    if label is None:
        return None
    *parents, name = label["path"].split(b"/")
    pod = _POD_CGROUP.search(name)
    is_inside_a_pod = any(_POD_CGROUP.search(parent) for parent in parents)
    if pod is None or is_inside_a_pod:
        return None
    return pod["uid"].decode().replace("_", "-")


def _bytes(text: bytes) -> int | None:
    try:
        amount = float(text)
    except ValueError:
        return None
    return int(amount) if 0 <= amount < _MAX_AMOUNT else None  # NaN is in no range.


def _shared_bytes(figures: dict[bytes, int]) -> int:
    # The kernel updates the three counters separately, so the lists can be a few pages ahead.
    return max(0, figures[_CACHE] - figures[_ACTIVE_FILE] - figures[_INACTIVE_FILE])
