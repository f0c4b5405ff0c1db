"""Times a neighbour's requests while other Sandboxes flood the replica or stall their connections."""

import re
import socket
import statistics
import subprocess
import time
from contextlib import ExitStack, contextmanager, suppress

from tests.long.bench.gateway import floods
from tests.long.bench.gateway.bed import cpu_seconds_of, new_bed
from tests.long.bench.gateway.requests import PAUSE_SECONDS, timed_request
from tests.support import mockhosts
from tests.support.gateway import BUSY_HOST, MIB, client_hello, request_for
from tests.support.mockhosts import BUSY_ADDRESS, RAW_PORT

MAX_NEIGHBOUR_MILLISECONDS = 100
MAX_MEMORY_MIB = 1024
MAX_NAME_RATIO = 4
MIN_SAMPLES = 10
NAMES_OF_A_KIND = 60
# With a number in its first label, each name is new to the replica.
NAMES = {"ordinary": "host{}.test", "of 125 labels": "{}." + "a." * 123 + "io", "with 230 addresses": "many{}.test"}
FLOODER = 20
STALLERS = range(30, 40)
CONNECTIONS = 256
UNFINISHED_HEAD = b"GET / HTTP/1.1\r\n" + b"".join(b"X-%d: %s\r\n" % (number, b"x" * 8000) for number in range(8))
# The port, the first message, and whether an upload follows that the host does not read.
STALLS = {
    "TLS downloads": (RAW_PORT, client_hello(BUSY_HOST.encode()), False),
    "TLS downloads and uploads": (RAW_PORT, client_hello(BUSY_HOST.encode()), True),
    "plain downloads": (80, request_for(BUSY_HOST, "/bulk?blocks=9999"), False),
    "headers": (80, UNFINISHED_HEAD, False),
}


@contextmanager
def bed_with_busy_host():
    """Give those who misbehave a host in another process, so that the neighbour waits only for the gateway."""
    with new_bed() as bed:
        bed.outside.configure(f"address add {BUSY_ADDRESS}/24 dev eth0")
        host = bed.outside.start(mockhosts.__file__, bed.folder, BUSY_ADDRESS, stdout=subprocess.PIPE)
        assert host.stdout.readline() == b"ready\n"
        yield bed


def watch_neighbour(bed, what, seconds):
    times = []
    lost = 0
    end = time.monotonic() + seconds
    while time.monotonic() < end or lost + len(times) < MIN_SAMPLES:
        try:
            times.append(timed_request(bed, "https") * 1000)
        except OSError:
            lost += 1
        time.sleep(0.05)
    median = statistics.median(times or [float("inf")])
    print(
        f"a neighbour beside {what}: median {median:.1f} ms, worst {max(times, default=0):.0f} ms,"
        f" {lost} of {lost + len(times)} lost"
    )
    if median >= MAX_NEIGHBOUR_MILLISECONDS or lost > len(times) / 20:
        yield f"a neighbour suffers from {what}"


def measure_floods(options):
    with bed_with_busy_host() as bed:
        yield from watch_neighbour(bed, "nothing", options.seconds)
        for kind in floods.FLOODS:
            bed.allow("*.model.test", sandbox=FLOODER)
            arguments = (kind, bed.address_of(FLOODER), bed.address)
            flooder = bed.sandboxes.start("-m", floods.__name__, *arguments, stdout=subprocess.PIPE)
            flooder.stdout.readline()
            time.sleep(1)
            yield from watch_neighbour(bed, f"a flood of {kind}", options.seconds)
            assert flooder.poll() is None, "the flood has ended early"
            flooder.kill()
            bed.remove(FLOODER)


def measure_names(_):
    """A connection can delay a neighbour by at most the CPU time that it takes the replica."""
    samples = {kind: [] for kind in NAMES}
    with new_bed() as bed:
        bed.allow("*.test", "*.io")
        for number in range(NAMES_OF_A_KIND):
            for kind, template in NAMES.items():
                before = cpu_seconds_of(bed.gateway)
                timed_request(bed, "http", template.format(number))
                time.sleep(PAUSE_SECONDS)
                samples[kind].append(cpu_seconds_of(bed.gateway) - before)
    ordinary = statistics.median(samples.pop("ordinary"))
    for kind, seconds in samples.items():
        median = statistics.median(seconds)
        print(
            f"a connection to a name {kind}: {median * 1000:.1f} ms of CPU against {ordinary * 1000:.1f} ms,"
            f" ratio {median / ordinary:.2f}"
        )
        if median > MAX_NAME_RATIO * ordinary:
            yield f"a name {kind} costs more than {MAX_NAME_RATIO} ordinary ones"


def memory_mib(bed):
    """Return the memory of the gateway's process, and what the kernel charges for its sockets."""
    table = subprocess.run([*bed.middle.enter, "ss", "-Htuanm"], capture_output=True, text=True, check=True).stdout
    charges = re.findall(r"skmem:\(r(\d+),rb\d+,t\d+,tb\d+,f(\d+),w(\d+)", table)
    assert charges, table
    return bed.resident_bytes() / MIB, sum(int(each) for charge in charges for each in charge) / MIB


def stall(bed, stack, port, message, fills_upload):
    held = [stack.enter_context(bed.connect(port, sandbox=each)) for each in STALLERS for _ in range(CONNECTIONS)]
    for stream in held:
        stream.setblocking(False)
        stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**17)
    for data in [message] + [bytes(2**18)] * 4 * fills_upload:
        for stream in held:
            with suppress(OSError):  # Its buffer is full, or a full replica has dropped it.
                stream.send(data)


def measure_stalls(options):
    with bed_with_busy_host() as bed:
        for what, how in STALLS.items():
            bed.allow_each(STALLERS, "*.model.test")
            with ExitStack() as stack:
                stall(bed, stack, *how)
                time.sleep(3)
                yield from watch_neighbour(bed, f"stalled {what}", options.seconds)
                process, sockets = memory_mib(bed)
                reserved = bed.metric("sandberth_gateway_reserved_bytes") / MIB
                connections = bed.metric("sandberth_gateway_connections")
                print(
                    f"  {connections:.0f} connections: {process + sockets:.0f} MiB"
                    f" ({process:.0f} in the process, {sockets:.0f} in sockets; {reserved:.0f} reserved)"
                )
                if process + sockets > MAX_MEMORY_MIB:
                    yield f"stalled {what} take more than {MAX_MEMORY_MIB} MiB"
                bed.remove(*STALLERS)
