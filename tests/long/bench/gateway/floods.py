"""Floods the benchmark's gateway from a Sandbox's namespace, until it is killed: `floods KIND SOURCE GATEWAY`."""

import select
import socket
import sys
from contextlib import suppress
from functools import partial

import dns.message

from tests.support.gateway import BUSY_HOST, HOST, client_hello, request_for
from tests.support.mockhosts import RAW_PORT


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


if __name__ == "__main__":
    print("ready", flush=True)
    FLOODS[sys.argv[1]](*sys.argv[2:])
