"""A replica with little memory takes buffers back and drops connections, but harms no stream that it can spare."""

import random
import re
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager

import pytest

from tests.support.gateway import HOST, OWN_HOST, gateway_bed, is_ended, wait_until
from tests.support.mockhosts import OWN_ADDRESS
from tests.support.seeds import FIRST_SEED
from tests.support.streams import transfer

# A replica is full 64 MiB below its limit, so this leaves about 48 MiB for connections.
LITTLE_MEMORY = """
import resource
from sandberth.gateway import memory, process
with open("/proc/self/statm") as pages:
    memory.LIMIT_BYTES = int(pages.read().split()[1]) * resource.getpagesize() + (64 + 48) * 2**20
"""
SMALL_BUFFER_BYTES = 32 * 2**10
STREAMS = 6
CROWD = range(20, 40)
# It is short, because long ones would enlarge the process until nothing is left of so small a limit.
UNFINISHED_REQUEST = f"POST / HTTP/1.1\r\nHost: {HOST}\r\n"
# For each line of input, this program opens two more connections from each Sandbox.
# It needs its own process, because the streams' threads compete for the test's GIL. Beside them it would open only 40
# connections a second, and the gateway closes each after 30 seconds, so the replica would never be full.
CROWD_PROGRAM = """
import contextlib, socket, sys
request, gateway, *sandboxes = sys.argv[1:]
connections = []
for _ in sys.stdin:
    for address in 2 * sandboxes:
        with contextlib.suppress(ConnectionError):
            connections.append(socket.create_connection((gateway, 80), timeout=60, source_address=(address, 0)))
            connections[-1].sendall(request.encode())
    print("opened", flush=True)
"""
SHED = "sandberth_gateway_shed_connections_total"


@pytest.fixture(scope="module")
def shared_bed(tmp_path_factory):
    with gateway_bed(tmp_path_factory.mktemp("gateway"), prelude=LITTLE_MEMORY) as bed:
        yield bed


def enlarged_buffers(bed, *peers):
    """Count the enlarged receive buffers that the kernel shows for the replica's sockets to these addresses."""
    command = [*bed.middle.enter, "ss", "-Htmn", " or ".join(f"dst {each}" for each in peers)]
    table = subprocess.run(command, capture_output=True, text=True, check=True).stdout
    sizes_bytes = [int(each) for each in re.findall(r",rb(\d+),", table)]
    assert len(sizes_bytes) == len(peers) * STREAMS, f"a stream was cut:\n{table}"
    return sum(each > SMALL_BUFFER_BYTES for each in sizes_bytes)


@contextmanager
def whole_streams(bed):
    """Run streams in both directions, and check in the end that all are whole. They pause while the event is clear."""
    rng = random.Random(FIRST_SEED)
    is_flowing = threading.Event()
    is_over = threading.Event()

    def is_enough(_):
        is_flowing.wait()
        return is_over.is_set()

    with ExitStack() as stack, bed.listen(443) as listener, ThreadPoolExecutor(2 * STREAMS) as pool:
        pairs = [tuple(map(stack.enter_context, bed.open_stream(listener, buffer_bytes=2**15))) for _ in range(STREAMS)]
        directions = [*pairs, *(pair[::-1] for pair in pairs)]
        transfers = [pool.submit(transfer, *each, rng.random(), is_enough) for each in directions]
        is_flowing.set()
        try:
            yield is_flowing
        finally:
            is_over.set()
            is_flowing.set()
        sent, received = zip(*(each.result() for each in transfers), strict=True)
    assert received == sent


@contextmanager
def crowded(bed, until=lambda: True):
    """Let the crowd open connections that never name a host, until the replica has shed a hundred and `until`."""
    shed_before = bed.metric(SHED)
    command = ["-c", CROWD_PROGRAM, UNFINISHED_REQUEST, bed.address, *map(bed.address_of, CROWD)]
    with bed.sandboxes.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as crowd:

        def has_shed_after_more():
            print(file=crowd.stdin, flush=True)
            assert crowd.stdout.readline() == "opened\n"
            return bed.metric(SHED) >= shed_before + 100 and until()

        wait_until(has_shed_after_more)
        yield


def test_streams_arrive_whole_if_the_buffers_of_downloads_shrink_in_a_pause(bed):
    with whole_streams(bed) as is_flowing:
        wait_until(lambda: enlarged_buffers(bed, OWN_ADDRESS) >= STREAMS / 2)
        is_flowing.clear()
        wait_until(lambda: enlarged_buffers(bed, OWN_ADDRESS) == 0)
        is_flowing.set()
        wait_until(lambda: enlarged_buffers(bed, OWN_ADDRESS) >= STREAMS / 2)


def test_streams_arrive_whole_if_sandboxes_with_empty_lists_fill_the_replica_and_their_buffers_shrink(bed):
    bed.allow_each(CROWD)
    peers = (OWN_ADDRESS, bed.address_of(11))
    with whole_streams(bed):
        wait_until(lambda: enlarged_buffers(bed, *peers) >= STREAMS)
        with crowded(bed, until=lambda: enlarged_buffers(bed, *peers) == 0):
            pass
        wait_until(lambda: enlarged_buffers(bed, *peers) >= STREAMS)

    assert bed.operator.interrupted() == set()


def test_streams_of_the_sandbox_that_holds_most_outlast_connections_that_name_no_host(bed):
    bed.allow_each(CROWD)
    with ExitStack() as stack, bed.listen(443) as listener:
        ends = [stack.enter_context(end) for _ in range(100) for end in bed.open_stream(listener)]

        with crowded(bed):
            assert not any(map(is_ended, ends))

    assert bed.operator.interrupted() == set()


def test_full_replica_serves_a_quiet_neighbour_and_interrupts_only_those_who_lose_connections(bed):
    bed.allow_each(CROWD, OWN_HOST)

    with crowded(bed):
        assert [bed.get(scheme, HOST)[0] for scheme in ("http", "https")] == [200, 200]

    interrupted = bed.operator.interrupted()
    assert interrupted
    assert interrupted <= {f"uid-{each}" for each in CROWD}
