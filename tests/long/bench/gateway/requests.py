"""Times new requests over links without delay. That is the worst case, because any distance lowers the ratios."""

import socket
import statistics
import time
from contextlib import ExitStack
from itertools import count

import dns.message

from tests.long.bench.gateway.bed import cpu_seconds_of, new_bed
from tests.support.gateway import HOST, request_for

MAX_TLS_RATIO = 1.5
PAUSE_SECONDS = 0.012  # This keeps the Sandbox below its rate of new connections.


def timed_request(bed, scheme, name=HOST, *, is_direct=False):
    """Return the seconds from a lookup to the last byte of the answer, on a new connection."""
    server = bed.hosts_address if is_direct else bed.address
    query = dns.message.make_query(name, "A").to_wire()
    with ExitStack() as stack:
        asking = stack.enter_context(bed.socket(kind=socket.SOCK_DGRAM))
        asking.settimeout(2)
        stream = stack.enter_context(bed.socket())
        stream.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        began = time.perf_counter()
        asking.sendto(query, (server, 53))
        asking.recv(512)
        stream.connect((server, 443 if scheme == "https" else 80))
        if scheme == "https":
            stream = stack.enter_context(bed.tls.wrap_socket(stream, server_hostname=name))
        stream.sendall(request_for(name))
        answer = stream.recv(2**16)
        assert answer[9:12] == b"200", answer
        while not answer.endswith(name.encode()):
            data = stream.recv(2**16)
            assert data, "the answer was cut off"
            answer += data
        return time.perf_counter() - began


def cpu_seconds(bed):
    return time.thread_time() + cpu_seconds_of(bed.gateway) + cpu_seconds_of(bed.hosts)


def compare(bed, what, pairs, request):
    """Print the medians of alternating requests, and return the ratio of their times."""
    seconds = {True: [], False: []}
    cpu = {True: [], False: []}
    for _ in range(pairs):
        for is_direct in (True, False):
            before = cpu_seconds(bed)
            seconds[is_direct].append(request(is_direct))
            time.sleep(PAUSE_SECONDS)
            cpu[is_direct].append(cpu_seconds(bed) - before)
    direct, relayed = (statistics.median(seconds[each]) for each in (True, False))
    cpu_ratio = statistics.median(cpu[False]) / statistics.median(cpu[True])
    print(
        f"{what}: {relayed * 1000:.2f} ms against {direct * 1000:.2f} ms,"
        f" ratio {relayed / direct:.2f}, of CPU time {cpu_ratio:.2f}"
    )
    return relayed / direct


def measure(options):
    numbers = count()

    def request(scheme):
        return lambda is_direct: timed_request(bed, scheme, is_direct=is_direct)

    def first_request(is_direct):
        return timed_request(bed, "https", f"host-{next(numbers)}.model.test", is_direct=is_direct)

    with new_bed() as bed:
        ratio = compare(bed, "new TLS request", options.pairs, request("https"))
        compare(bed, "the first one to a host", options.pairs, first_request)
        compare(bed, "new plain request", options.pairs, request("http"))
    if ratio > MAX_TLS_RATIO:
        yield f"a new TLS request takes more than {MAX_TLS_RATIO} times as long"
