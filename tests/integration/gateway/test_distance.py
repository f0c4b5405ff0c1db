"""Downloads from a distant host. `make bench-gateway` times them, and these tests check what makes them fast."""

import random
import socket
import struct
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.support.gateway import DEFAULT_RMEM_MAX, MIB, OWN_HOST, gateway_bed, read_all
from tests.support.seeds import FIRST_SEED

pytestmark = pytest.mark.usefixtures("_has_tun")

ROUND_TRIP_SECONDS = 0.08
# SO_RCVBUF alone gives at most 416 KiB. A window of that size limits this download to 5 MiB a second.
WIDE_WINDOW_BYTES = MIB
MAX_DOWNLOAD_BYTES = 64 * MIB
SO_BUF_LOCK = 72
WITHOUT_BUFFER_LOCK = f"""
import errno, socket
def lacking_the_option(call):
    def checked(self, level, name, *rest):
        if (level, name) == (socket.SOL_SOCKET, {SO_BUF_LOCK}):
            raise OSError(errno.ENOPROTOOPT, "Protocol not available")
        return call(self, level, name, *rest)
    return checked
socket.socket.getsockopt = lacking_the_option(socket.socket.getsockopt)
socket.socket.setsockopt = lacking_the_option(socket.socket.setsockopt)
"""
_SEND_WINDOW = struct.Struct("228xI")  # tcpi_snd_wnd in struct tcp_info


def has_buffer_lock():
    with socket.socket() as probe:
        try:
            probe.getsockopt(socket.SOL_SOCKET, SO_BUF_LOCK)
        except OSError:
            return False
    return True


def offered_window_bytes(host):
    (window_bytes,) = _SEND_WINDOW.unpack(host.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _SEND_WINDOW.size))
    return window_bytes


def download(folder, prelude, is_enough):
    """Send until `is_enough(host, sent_bytes)`, check that all has arrived, and return its size."""
    rng = random.Random(FIRST_SEED)
    with (
        ThreadPoolExecutor() as pool,
        gateway_bed(folder, round_trip_seconds=ROUND_TRIP_SECONDS, prelude=prelude) as bed,
        bed.listen(443) as listener,
    ):
        bed.allow(OWN_HOST)
        client, host = bed.open_stream(listener)
        with client, host:
            received = pool.submit(read_all, client)
            sent = bytearray()
            while not is_enough(host, len(sent)):
                block = rng.randbytes(2**16)
                host.sendall(block)
                sent += block
            host.shutdown(socket.SHUT_WR)
            is_whole = received.result() == sent
        assert is_whole
        assert "Traceback" not in bed.log()
    return len(sent)


@pytest.mark.skipif(not has_buffer_lock(), reason="this needs Linux 5.15")
def test_distant_host_is_offered_a_window_beyond_rmem_max(tmp_path):
    def is_enough(host, sent_bytes):
        return offered_window_bytes(host) > WIDE_WINDOW_BYTES or sent_bytes >= MAX_DOWNLOAD_BYTES

    assert download(tmp_path, DEFAULT_RMEM_MAX, is_enough) < MAX_DOWNLOAD_BYTES


def test_distant_download_is_whole_if_the_kernel_cannot_lock_buffers(tmp_path):
    prelude = DEFAULT_RMEM_MAX + WITHOUT_BUFFER_LOCK

    assert download(tmp_path, prelude, lambda _, sent_bytes: sent_bytes >= 4 * MIB) == 4 * MIB
