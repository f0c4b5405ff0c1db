"""Measures the gateway against direct connections within one run, and beside Sandboxes that misbehave.

It needs no cluster and no root. All traffic stays in its own network namespaces, where links have no delay. So the
ratios are the worst case: any distance to a real host lowers them. It exits with 1 if a limit is missed.
"""

import argparse
import re
import resource
import select
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack, suppress
from functools import partial
from itertools import count
from pathlib import Path

import dns.message

from tests.support import mockhosts
from tests.support.gateway import BUSY_HOST, HOST, client_hello, gateway_bed, request_for
from tests.support.mockhosts import BUSY_ADDRESS, RAW_PORT

MAX_TLS_RATIO = 1.5
MAX_NEIGHBOUR_MILLISECONDS = 100
MAX_MEMORY_MIB = 1024
MIN_SAMPLES = 10
FLOODER = 20
STALLERS = range(30, 40)
CONNECTIONS = 256
HUGE_HEADERS = b"GET / HTTP/1.1\r\n" + b"".join(b"X-%d: %s\r\n" % (number, b"x" * 8000) for number in range(8))


def timed_request(bed, scheme, name=HOST, path="/", *, is_direct=False):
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
        stream.sendall(request_for(name, path))
        answer = stream.recv(2**16)
        assert answer[9:12] == b"200", answer
        while not answer.endswith((name.encode(), b"\r\n0\r\n\r\n")):
            data = stream.recv(2**20)
            assert data, "the answer was cut off"
            answer = answer[-8:] + data
        return time.perf_counter() - began


def cpu_seconds(*pids):
    """Return the CPU time of this thread and of these processes, which other load on the machine changes little."""
    return time.thread_time() + sum(int(Path(f"/proc/{pid}/schedstat").read_text().split()[0]) / 1e9 for pid in pids)


def compare(bed, what, pairs, request, pause_seconds=0.012):
    """Print the medians of alternating requests, and return the ratio of their times. Pauses avoid the rate limits."""
    seconds = {True: [], False: []}
    cpu = {True: [], False: []}
    for _ in range(pairs):
        for is_direct in (True, False):
            before = cpu_seconds(bed.gateway.pid, bed.hosts.pid)
            seconds[is_direct].append(request(is_direct))
            time.sleep(pause_seconds)
            cpu[is_direct].append(cpu_seconds(bed.gateway.pid, bed.hosts.pid) - before)
    direct, relayed = (statistics.median(seconds[each]) for each in (True, False))
    cpu_ratio = statistics.median(cpu[False]) / statistics.median(cpu[True])
    print(
        f"{what}: {relayed * 1000:.2f} ms against {direct * 1000:.2f} ms,"
        f" ratio {relayed / direct:.2f}, of CPU time {cpu_ratio:.2f}"
    )
    return relayed / direct


def measure_ratios(bed, pairs):
    def request(scheme, path="/"):
        return lambda is_direct: timed_request(bed, scheme, HOST, path, is_direct=is_direct)

    numbers = count()

    def first_request(is_direct):
        return timed_request(bed, "https", f"host-{next(numbers)}.model.test", is_direct=is_direct)

    ratio = compare(bed, "new TLS request", pairs, request("https"))
    compare(bed, "the first one to a host", pairs, first_request)
    compare(bed, "new plain request", pairs, request("http"))
    for scheme in ("https", "http"):
        compare(bed, f"download of 32 MiB, {scheme}", 5, request(scheme, "/bulk?blocks=512"), pause_seconds=0.5)
    if ratio > MAX_TLS_RATIO:
        yield f"a new TLS request takes more than {MAX_TLS_RATIO} times as long"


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


def flood_queries(source, gateway):
    query = dns.message.make_query(HOST, "A").to_wire()
    with socket.socket(type=socket.SOCK_DGRAM) as asking:
        asking.bind((source, 0))
        while True:
            asking.sendto(query, (gateway, 53))


def flood_connections(port, message, source, gateway):
    held = []
    while True:
        with suppress(OSError):
            held = [socket.create_connection((gateway, port), 1, (source, 0)), *held[:200]]
            held[0].send(message)


def flood_downloads(source, gateway):
    held = [socket.create_connection((gateway, RAW_PORT), None, (source, 0)) for _ in range(250)]
    for stream in held:
        stream.send(client_hello(BUSY_HOST.encode()))
    while True:
        for stream in select.select(held, [], [])[0]:
            assert stream.recv(2**20)


FLOODS = {
    "queries": flood_queries,
    "connections to a listed host": partial(flood_connections, 443, client_hello(BUSY_HOST.encode())),
    "connections to an unlisted host": partial(flood_connections, 443, client_hello(b"unlisted.test")),
    "plain requests": partial(flood_connections, 80, request_for(BUSY_HOST)),
    "downloads": flood_downloads,
}


def measure_floods(bed, seconds):
    yield from watch_neighbour(bed, "nothing", seconds)
    for kind in FLOODS:
        bed.allow("*.model.test", sandbox=FLOODER)
        arguments = ("--flood", kind, bed.address_of(FLOODER), bed.address)
        flooder = bed.sandboxes.start("-m", __spec__.name, *arguments, stdout=subprocess.PIPE)
        flooder.stdout.readline()
        time.sleep(1)
        yield from watch_neighbour(bed, f"a flood of {kind}", seconds)
        assert flooder.poll() is None, "the flood has ended early"
        flooder.kill()
        bed.remove(FLOODER)


def memory_mib(bed):
    """Return the memory of the gateway's process, and what the kernel charges for its sockets."""
    process_kib = re.search(r"VmRSS:\s*(\d+)", Path(f"/proc/{bed.gateway.pid}/status").read_text())[1]
    table = subprocess.run([*bed.middle.enter, "ss", "-Htuanm"], capture_output=True, text=True, check=True).stdout
    charges = re.findall(r"skmem:\(r(\d+),rb\d+,t\d+,tb\d+,f(\d+),w(\d+)", table)
    assert charges, table
    return int(process_kib) / 2**10, sum(int(each) for charge in charges for each in charge) / 2**20


def measure_stalls(bed, seconds):
    for what, port, message, fills_upload in (
        ("TLS downloads", RAW_PORT, client_hello(BUSY_HOST.encode()), False),
        ("TLS downloads and uploads", RAW_PORT, client_hello(BUSY_HOST.encode()), True),
        ("plain downloads", 80, request_for(BUSY_HOST, "/bulk?blocks=9999"), False),
        ("headers", 80, HUGE_HEADERS, False),
    ):
        with ExitStack() as stack:
            held = []
            for sandbox in STALLERS:
                bed.allow("*.model.test", sandbox=sandbox)
                for _ in range(CONNECTIONS):
                    stream = stack.enter_context(bed.connect(port, sandbox=sandbox))
                    stream.setblocking(False)
                    stream.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**17)
                    stream.send(message)
                    held.append(stream)
            for stream in held * 4 if fills_upload else ():
                with suppress(OSError):
                    stream.send(bytes(2**18))
            time.sleep(3)
            yield from watch_neighbour(bed, f"stalled {what}", seconds)
            process, sockets = memory_mib(bed)
            reserved = bed.metric("sandberth_gateway_reserved_bytes") / 2**20
            waiting = bed.metric("sandberth_gateway_waiting_connections")
            print(
                f"  {len(held)} connections, of which {waiting:.0f} wait: {process + sockets:.0f} MiB"
                f" ({process:.0f} in the process, {sockets:.0f} in sockets; {reserved:.0f} reserved)"
            )
            if process + sockets > MAX_MEMORY_MIB:
                yield f"stalled {what} take more than {MAX_MEMORY_MIB} MiB"
            bed.remove(*STALLERS)


def start_busy_host(bed):
    """Give those who misbehave a host in another process, so that the neighbour waits only for the gateway."""
    bed.outside.configure(f"address add {BUSY_ADDRESS}/24 dev eth0")
    host = bed.outside.start(mockhosts.__file__, bed.folder, BUSY_ADDRESS, stdout=subprocess.PIPE)
    assert host.stdout.readline() == b"ready\n"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--parts", default="ratios,floods,stalls", help="what to measure")
    parser.add_argument("--pairs", type=int, default=400, help="requests of each kind for a ratio")
    parser.add_argument("--seconds", type=float, default=8, help="how long a neighbour is watched")
    parser.add_argument("--flood", nargs=3, help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.flood:
        kind, *addresses = options.flood
        print("ready", flush=True)
        FLOODS[kind](*addresses)
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    with tempfile.TemporaryDirectory() as folder, gateway_bed(Path(folder)) as bed:
        forwarding = "echo 1 > /proc/sys/net/ipv4/ip_forward"  # A direct connection crosses the same links.
        subprocess.run([*bed.middle.enter, "sh", "-c", forwarding], check=True)
        start_busy_host(bed)
        bed.allow("*.model.test")
        parts = {
            "ratios": measure_ratios(bed, options.pairs),
            "floods": measure_floods(bed, options.seconds),
            "stalls": measure_stalls(bed, options.seconds),
        }
        misses = [miss for name in options.parts.split(",") for miss in parts[name]]
        if "Traceback" in bed.log():
            misses.append(f"the gateway has logged an error:\n{bed.log()[-2000:]}")
    for miss in misses:
        print("MISSED:", miss)
    sys.exit(1 if misses else 0)


if __name__ == "__main__":
    main()
