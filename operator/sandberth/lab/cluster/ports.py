"""Reserves free loopback ports until the programs that will listen on them start.

Ports are chosen outside the kernel's ephemeral range. An ephemeral port could become a client's source port
while its program is stopped, and a fault test could then not start the program again.
"""

import random
import socket
from collections.abc import Collection, Iterable
from pathlib import Path

from sandberth.lab.cluster.errors import ClusterError

LOOPBACK = "127.0.0.1"
_EPHEMERAL_RANGE = Path("/proc/sys/net/ipv4/ip_local_port_range")
_MIN_PORT = 20_000
_MAX_PORT = 65_535


def candidate_ports(ephemeral: tuple[int, int]) -> range:
    """Return the ports to choose from, given the first and last ephemeral port."""
    first, last = ephemeral
    if first - _MIN_PORT >= 1_000:
        return range(_MIN_PORT, first)
    if _MAX_PORT - last >= 1_000:
        return range(last + 1, _MAX_PORT + 1)
    return range(_MIN_PORT, _MAX_PORT + 1)


class HeldPorts:
    """Named ports, reserved until they are released."""

    def __init__(self, names: Iterable[str], avoid: Collection[int], rng: random.Random) -> None:
        self._sockets: dict[str, socket.socket] = {}
        self.numbers: dict[str, int] = {}
        candidates = list(candidate_ports(_ephemeral_range()))
        rng.shuffle(candidates)
        untried = (port for port in candidates if port not in avoid)
        try:
            for name in names:
                self._sockets[name] = _bind_first_free(untried)
                self.numbers[name] = self._sockets[name].getsockname()[1]
        except BaseException:
            self.release()
            raise

    def release(self, *names: str) -> None:
        """Release the named ports, or all, just before their program starts. Idempotent."""
        for name in names or tuple(self._sockets):
            held = self._sockets.pop(name, None)
            if held is not None:
                held.close()


def accepts_connections(port: int) -> bool:
    try:
        with socket.create_connection((LOOPBACK, port), timeout=1):
            return True
    except OSError:
        return False


def _bind_first_free(ports: Iterable[int]) -> socket.socket:
    for port in ports:
        candidate = socket.socket()
        try:
            # Binding reserves the port even without `listen`, because the socket does not set SO_REUSEADDR.
            candidate.bind((LOOPBACK, port))
        except OSError:
            candidate.close()
            continue
        return candidate
    raise ClusterError("no free port on 127.0.0.1")


def _ephemeral_range() -> tuple[int, int]:
    try:
        first, last = _EPHEMERAL_RANGE.read_text().split()
    except OSError, ValueError:
        return (32_768, 60_999)
    return (int(first), int(last))
