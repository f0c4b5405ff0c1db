"""Joins two new TUN devices, and holds each packet back: `python delayedlink.py NAME NAME SECONDS`.

It gives a link the delay of a real distance. netem would do the same, but many kernels are built without it.
"""

import fcntl
import os
import select
import struct
import sys
import time
from collections import deque
from contextlib import suppress

DEVICE = "/dev/net/tun"
_TUNSETIFF = 0x400454CA
_BARE_IP_PACKETS = 0x1001  # IFF_TUN | IFF_NO_PI
_MAX_PACKET_BYTES = 1500
_MAX_PACKETS_IN_A_ROUND = 64


def is_available():
    try:
        os.close(os.open(DEVICE, os.O_RDWR))
    except OSError:
        return False
    return True


def new_device(name):
    descriptor = os.open(DEVICE, os.O_RDWR | os.O_NONBLOCK)
    fcntl.ioctl(descriptor, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _BARE_IP_PACKETS))
    return descriptor


def forward(one, other, delay_seconds):
    peer_of = {one: other, other: one}
    held = deque()  # When each packet is due, its target and its bytes.
    while True:
        wait_seconds = max(0, held[0][0] - time.monotonic()) if held else None
        for source in select.select([one, other], [], [], wait_seconds)[0]:
            with suppress(BlockingIOError):
                for _ in range(_MAX_PACKETS_IN_A_ROUND):
                    held.append((time.monotonic() + delay_seconds, peer_of[source], os.read(source, _MAX_PACKET_BYTES)))
        while held and held[0][0] <= time.monotonic():
            _, target, packet = held.popleft()
            with suppress(OSError):  # The target is not up yet.
                os.write(target, packet)


if __name__ == "__main__":
    ends = [new_device(name) for name in sys.argv[1:3]]
    print("ready", flush=True)
    forward(*ends, float(sys.argv[3]))
