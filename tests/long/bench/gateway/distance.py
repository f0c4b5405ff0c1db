"""Times real programs behind the gateway and with a direct connection, while their host is far away."""

import hashlib
import os
import random
import statistics
import subprocess
import tempfile
import time
from functools import partial
from pathlib import Path

from tests.long.bench.gateway.bed import new_bed
from tests.support import aptrepository
from tests.support.gateway import HOST, MIB
from tests.support.mockhosts import BLOCK

MAX_RATIO = 1.25
PAIRS = 3
DOWNLOAD_BYTES = 48 * MIB
PACKAGES = 250
POSTS = 50
POST_BYTES = 2000
# Only the nameserver differs between the two ways. No other source of names is asked, such as a local daemon.
_WITH_NAMESERVER = """
echo "nameserver $0" > resolv.conf
echo "hosts: dns" > nsswitch.conf
mount --bind resolv.conf /etc/resolv.conf
mount --bind nsswitch.conf /etc/nsswitch.conf
exec "$@"
"""


def timed(bed, nameserver, command, pattern, expected_bytes):
    """Run a command as a Sandbox, check the total size of the files that it has saved, and return its seconds."""
    environment = {"PATH": os.environ["PATH"], "CURL_CA_BUNDLE": str(bed.folder / "tls.crt")}
    wrapped = [*bed.sandboxes.enter, "unshare", "--mount", "sh", "-ec", _WITH_NAMESERVER, nameserver, *command]
    with tempfile.TemporaryDirectory() as folder:
        began = time.perf_counter()
        subprocess.run(wrapped, cwd=folder, env=environment, check=True)
        seconds = time.perf_counter() - began
        assert sum(each.stat().st_size for each in Path(folder).glob(pattern)) == expected_bytes
    return seconds


def compare(bed, what, run):
    """Print the medians of alternating runs."""
    pairs = [(run(bed.hosts_address), run(bed.address)) for _ in range(PAIRS)]
    direct, relayed = map(statistics.median, zip(*pairs, strict=True))
    print(f"{what}: {relayed:.2f} s against {direct:.2f} s, ratio {relayed / direct:.2f}")
    if relayed > MAX_RATIO * direct:
        yield f"{what} takes more than {MAX_RATIO} times as long"


def measure_download(_):
    with new_bed(round_trip_seconds=0.08) as bed:
        for scheme in ("https", "http"):
            url = f"{scheme}://{HOST}/bulk?blocks={DOWNLOAD_BYTES // len(BLOCK)}"
            command = ["timeout", "100", "curl", "--disable", "-fsS", "--output", "file", url]
            run = partial(timed, bed, command=command, pattern="file", expected_bytes=DOWNLOAD_BYTES)
            yield from compare(bed, f"a download of {DOWNLOAD_BYTES // MIB} MiB at 80 ms, {scheme}", run)


def measure_apt(_):
    rng = random.Random(1)
    packages = {f"p{number}": rng.randbytes(2000 + 1500 * number) for number in range(PACKAGES)}
    total_bytes = sum(map(len, packages.values()))
    with new_bed(round_trip_seconds=0.03) as bed:
        aptrepository.write_repository(bed.folder / "files", packages)
        for scheme in ("https", "http"):
            command = ["timeout", "100", "sh", "-c", aptrepository.DOWNLOAD, f"{scheme}://{HOST}/files", *packages]
            run = partial(timed, bed, command=command, pattern="*.deb", expected_bytes=total_bytes)
            yield from compare(bed, f"apt with {PACKAGES} packages ({total_bytes // MIB} MiB) at 30 ms, {scheme}", run)


def measure_posts(_):
    """curl sends one POST after the other, and keeps its connection if it may."""
    answer_bytes = len(hashlib.sha256().hexdigest())
    url = f"http://{HOST}/digest?number=[1-{POSTS}]"
    command = ["timeout", "100", "curl", "--disable", "-fsS", "--data", "x" * POST_BYTES, "--output", "answer-#1", url]
    with new_bed(round_trip_seconds=0.03) as bed:
        run = partial(timed, bed, command=command, pattern="answer-*", expected_bytes=POSTS * answer_bytes)
        yield from compare(bed, f"{POSTS} plain POSTs at 30 ms", run)
