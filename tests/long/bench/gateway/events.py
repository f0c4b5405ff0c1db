"""Measures what streaming agents cost a replica: CPU for each event beside HAProxy, and memory for each connection.

This process plays both the agents and their host. After a ClientHello, a relay cannot tell their bytes from TLS.
"""

import select
import socket
import statistics
import struct
import sys
import time
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field
from itertools import cycle, islice
from subprocess import Popen

from sandberth.gateway.memory import LIMIT_BYTES
from tests.long.bench.gateway.bed import cpu_seconds_of, new_bed
from tests.support import debian
from tests.support.gateway import (
    MIB,
    OWN_HOST,
    SANDBOXES,
    TIMEOUT_SECONDS,
    accept,
    client_hello,
    is_ended,
    read_until,
    wait_until,
)
from tests.support.mockhosts import OWN_ADDRESS

MAX_CPU_RATIO = 1.5
EVENTS_PER_SECOND = 30
AGENTS = range(SANDBOXES.start, SANDBOXES.start + 200)  # Each is a Sandbox of its own.
LOWER_LIMIT_BYTES = 256 * MIB
EVENT = struct.Struct("d142x")  # When it was sent.
HANDSHAKE = bytes(4000) + b"."
PROMPT = bytes(20_000) + b"."
HAPROXY_PORT = 8443
HAPROXY_CONFIG = f"""
global
  nbthread 1
  maxconn 400
defaults
  timeout connect 15s
  timeout client 1h
  timeout server 1h
frontend gate
  bind :{HAPROXY_PORT}
  tcp-request inspect-delay 30s
  tcp-request content reject unless {{ req.ssl_sni -m end .model.test }}
  default_backend tls
backend tls
  server host {OWN_ADDRESS}:443
"""


@dataclass
class Relay:
    process: Popen
    port: int
    delays_seconds: list[float] = field(default_factory=list)


@dataclass
class Stream:
    client: socket.socket
    host: socket.socket
    relay: Relay


def add_agents(bed):
    added = (each for each in AGENTS if each not in SANDBOXES)
    bed.sandboxes.configure(*(f"address add {bed.address_of(each)}/24 dev eth0" for each in added))
    bed.allow_each(AGENTS, OWN_HOST)


def start_haproxy(bed):
    command = debian.command_for("haproxy") or sys.exit("there is no haproxy here: `make haproxy` unpacks Debian's")
    config = bed.folder / "haproxy.cfg"
    config.write_text(HAPROXY_CONFIG)
    process = bed.middle.start_program(*command, "-f", config)

    def is_listening():
        with bed.socket() as stream:
            return stream.connect_ex((bed.address, HAPROXY_PORT)) == 0

    wait_until(is_listening)
    return process


def wait_for_host(client, listener):
    """Return once the relay has connected to the host. Raises ConnectionResetError if it has refused the client."""
    watcher = select.poll()
    for each in (client, listener):
        watcher.register(each, select.POLLIN)
    watcher.poll(TIMEOUT_SECONDS * 1000)
    if is_ended(client):
        raise ConnectionResetError


def open_streams(bed, stack, listener, relay, sandboxes):
    """Open a stream for each Sandbox, and play a call to a model up to its first event."""
    hello = client_hello(OWN_HOST.encode())
    for sandbox in sandboxes:
        client = stack.enter_context(bed.connect(relay.port, hello, sandbox))
        wait_for_host(client, listener)
        host = stack.enter_context(accept(listener))
        host.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        read_until(host, hello)
        for source, target, message in ((host, client, HANDSHAKE), (client, host, PROMPT)):
            source.sendall(message)
            read_until(target, message)
        yield Stream(client, host, relay)


def play_events(streams, seconds):
    """Send each stream's events, evenly spread over time, and note each one's delay when it arrives."""
    by_descriptor = {stream.client.fileno(): stream for stream in streams}
    events_per_second = EVENTS_PER_SECOND * len(streams)
    total = int(seconds * events_per_second)
    turns = cycle(streams)
    sent = received = 0
    began = time.monotonic()
    with select.epoll() as arrivals:
        for descriptor in by_descriptor:
            arrivals.register(descriptor, select.EPOLLIN)
        while received < total:
            assert time.monotonic() < began + seconds + 30, "events were lost"
            due = min(total, int((time.monotonic() - began) * events_per_second))
            for _ in range(due - sent):
                next(turns).host.sendall(EVENT.pack(time.monotonic()))
            sent = due
            for descriptor, _ in arrivals.poll(0.001):
                stream = by_descriptor[descriptor]
                for (sent_at,) in EVENT.iter_unpack(stream.client.recv(100 * EVENT.size)):
                    stream.relay.delays_seconds.append(time.monotonic() - sent_at)
                    received += 1


def compare_cpu(bed, listener, haproxy, count, seconds):
    """Both relay the same load at the same time, so that they share the machine's noise."""
    relays = [Relay(bed.gateway, 443), Relay(haproxy, HAPROXY_PORT)]
    with ExitStack() as stack:
        pairs = zip(*(open_streams(bed, stack, listener, relay, AGENTS[:count]) for relay in relays), strict=True)
        streams = [stream for pair in pairs for stream in pair]
        before = [cpu_seconds_of(relay.process) for relay in relays]
        play_events(streams, seconds)
        own, other = (
            (cpu_seconds_of(relay.process) - was) / len(relay.delays_seconds)
            for relay, was in zip(relays, before, strict=True)
        )
    own_delay, other_delay = (statistics.quantiles(relay.delays_seconds, n=100)[-1] for relay in relays)
    print(
        f"an event of {count} streams: {own * 1e6:.1f} µs of CPU against HAProxy's {other * 1e6:.1f} µs,"
        f" ratio {own / other:.2f}; 99 % arrive within {own_delay * 1000:.1f} ms against {other_delay * 1000:.1f} ms\n"
        f"  at {EVENTS_PER_SECOND} events a second, a core carries {1 / own / EVENTS_PER_SECOND:.0f} agents"
    )
    if own > MAX_CPU_RATIO * other:
        yield f"an event of {count} streams costs more than {MAX_CPU_RATIO} times HAProxy's CPU"


def measure_cpu(options):
    with new_bed() as bed, bed.listen(443) as listener:
        add_agents(bed)
        haproxy = start_haproxy(bed)
        for count in (30, len(AGENTS)):
            yield from compare_cpu(bed, listener, haproxy, count, 2 * options.seconds)


def measure_memory(_):
    """Fill a replica that has a lower limit, because the real one would need very many open files."""
    prelude = f"from sandberth.gateway import memory\nmemory.LIMIT_BYTES = {LOWER_LIMIT_BYTES}\n"
    with new_bed(prelude=prelude) as bed, bed.listen(443) as listener, ExitStack() as stack:
        add_agents(bed)
        real_capacity_bytes = bed.metric("sandberth_gateway_capacity_bytes") + LIMIT_BYTES - LOWER_LIMIT_BYTES
        resident_before_bytes = bed.resident_bytes()

        def describe(when):
            count = bed.metric("sandberth_gateway_connections")
            reserved_bytes = bed.metric("sandberth_gateway_reserved_bytes") / count
            resident_bytes = (bed.resident_bytes() - resident_before_bytes) / count
            each_bytes = reserved_bytes + resident_bytes
            print(
                f"an idle stream {when}, as one of {count:.0f}: {each_bytes / 1024:.0f} KiB"
                f" ({reserved_bytes / 1024:.0f} reserved, {resident_bytes / 1024:.0f} in the process)\n"
                f"  a replica's {real_capacity_bytes / MIB:.0f} MiB hold {real_capacity_bytes / each_bytes:.0f} of them"
            )

        streams = open_streams(bed, stack, listener, Relay(bed.gateway, 443), cycle(AGENTS))
        first_streams = list(islice(streams, 800))
        describe("while memory is plentiful")
        with suppress(ConnectionResetError):
            for _ in streams:
                pass
        describe("when the replica begins to refuse")
        if any(is_ended(stream.client) for stream in first_streams):
            yield "a full replica has cut idle streams instead of refusing new ones"
