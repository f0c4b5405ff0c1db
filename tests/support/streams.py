"""Sends and reads generated streams, in pieces of arbitrary sizes and at an arbitrary pace."""

import hashlib
import random
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from typing import NamedTuple

_PIECE_BYTES = (1, 100, 1448, 5000, 2**16, 2**18)


class Summary(NamedTuple):
    size_bytes: int
    digest: str


def send(stream, rng, is_enough):
    """Send random bytes until `is_enough(sent_bytes)`, and then end the output."""
    digest = hashlib.sha256()
    sent_bytes = 0
    while not is_enough(sent_bytes):
        piece = rng.randbytes(rng.choice(_PIECE_BYTES))
        stream.sendall(piece)
        digest.update(piece)
        sent_bytes += len(piece)
    stream.shutdown(socket.SHUT_WR)
    return Summary(sent_bytes, digest.hexdigest())


def receive(stream, rng):
    """Read to the end. The pauses fill the buffers, so that the gateway can send only a part of what it has."""
    digest = hashlib.sha256()
    received_bytes = 0
    while piece := stream.recv(rng.choice(_PIECE_BYTES)):
        digest.update(piece)
        received_bytes += len(piece)
        if rng.random() < 0.02:
            time.sleep(rng.uniform(0, 0.03))
    return Summary(received_bytes, digest.hexdigest())


def transfer(source, target, seed, is_enough):
    """Send a stream from one end of a connection to the other. Return what was sent, and what has arrived."""
    with ThreadPoolExecutor(1) as pool:
        sending = pool.submit(send, source, random.Random(f"{seed}-send"), is_enough)
        received = receive(target, random.Random(f"{seed}-receive"))
        return sending.result(), received
