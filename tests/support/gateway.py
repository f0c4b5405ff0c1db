"""Runs the real gateway between mock hosts and mock Sandboxes, in network namespaces without any route outside.

    Sandboxes 10.244.0.11-40  <->  10.244.0.1 gateway 203.0.113.1  <->  203.0.113.10 hosts and their nameserver

A user namespace owns all three, so this needs no root. The caller stays outside, and gets sockets that belong inside.
"""

import http.client
import queue
import re
import resource
import select
import signal
import socket
import ssl
import struct
import subprocess
import sys
import threading
import time
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import dns.message
import msgspec

from sandberth.kube import gatewayfeed
from sandberth.kube.gatewayfeed import Entry, Report, Update, line_of
from tests.support import delayedlink, mockhosts
from tests.support.certificates import self_signed

TIMEOUT_SECONDS = 60
HOST = "api.model.test"
RAW_HOST = "raw.model.test"
BUSY_HOST = "busy.model.test"
OWN_HOST = "own.model.test"  # The test itself plays this one, with `Bed.listen`.
MIB = 2**20
SANDBOXES = range(11, 41)  # The last parts of their addresses.
_SOCKET_MAKER = """
import socket
channel = socket.socket(fileno=0)
channel.send(b"ready")
while order := channel.recv(2):
    with socket.socket(*order) as made:
        socket.send_fds(channel, [b"."], [made.fileno()])
"""
# A replica can run such code before it starts. A namespace cannot change net.core.rmem_max, which most nodes have at
# the default of Linux before 6.18. So the first one cuts what the replica asks for, as the kernel would.
DEFAULT_RMEM_MAX = """
import socket
def set_within_limit(self, level, name, value, set_option=socket.socket.setsockopt):
    if level == socket.SOL_SOCKET and name in (socket.SO_RCVBUF, socket.SO_SNDBUF):
        value = min(value, 212992)
    set_option(self, level, name, value)
socket.socket.setsockopt = set_within_limit
"""
_MAIN = """
from sandberth.gateway import process
process.main()
"""


def can_make_networks():
    command = "unshare --map-root-user --net sh -c 'ip link add type veth && command -v nsenter'"
    return subprocess.run(command, shell=True, capture_output=True, check=False).returncode == 0


def wait_until(condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.02)


def client_hello(name):
    """Return a ClientHello with any bytes as its server name, or without one."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    stand_in = name and ("x." * len(name))[: len(name) - 2] + "yy"
    output = ssl.MemoryBIO()
    with suppress(ssl.SSLWantReadError):
        context.wrap_bio(ssl.MemoryBIO(), output, server_hostname=stand_in).do_handshake()
    return output.read().replace(stand_in.encode(), name) if name else output.read()


def request_for(host, path="/"):
    return f"GET {path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n".encode()


def read_all(stream):
    return b"".join(iter(lambda: stream.recv(2**20), b""))


def read_until(stream, ending):
    """Return all bytes up to the first such ending, and leave the others unread."""
    data = b""
    while not data.endswith(ending):
        waiting = stream.recv(2**16, socket.MSG_PEEK)
        assert waiting, f"the stream has ended after {data!r}"
        before, found, _ = (data + waiting).partition(ending)
        data += stream.recv(len(before + found) - len(data))
    return data


def is_ended(stream, seconds=0):
    watcher = select.poll()
    watcher.register(stream, select.POLLRDHUP)
    return bool(watcher.poll(seconds * 1000))


def reset(stream):
    stream.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
    stream.close()


@contextmanager
def paused(process):
    """Take all CPU time from a process."""
    process.send_signal(signal.SIGSTOP)
    try:
        wait_until(lambda: "T (stopped)" in Path(f"/proc/{process.pid}/status").read_text())
        yield
    finally:
        process.send_signal(signal.SIGCONT)


class Namespace:
    def __init__(self, stack, owner=None):
        self._stack = stack
        self._lock = threading.Lock()
        self._channel, theirs = socket.socketpair()
        stack.enter_context(self._channel)
        unshare = [*owner.enter, "unshare", "--net"] if owner else ["unshare", "--map-root-user", "--net"]
        with theirs:
            self.pid = self._started([*unshare, sys.executable, "-ISc", _SOCKET_MAKER], stdin=theirs).pid
        assert self._channel.recv(5) == b"ready"
        self.enter = ["nsenter", f"--target={self.pid}", "--user", "--net", "--preserve-credentials"]

    def _started(self, command, **options):
        process = self._stack.enter_context(subprocess.Popen(command, **options))
        self._stack.callback(process.kill)
        return process

    def start(self, *arguments, **options):
        return self.start_program(sys.executable, *arguments, **options)

    def start_program(self, *command, **options):
        return self._started([*self.enter, *command], **options)

    def forward_packets(self):
        subprocess.run([*self.enter, "sh", "-c", "echo 1 > /proc/sys/net/ipv4/ip_forward"], check=True)

    def configure(self, *commands):
        script = "\n".join(("link set lo up", *commands))
        subprocess.run([*self.enter, "ip", "-batch", "-"], input=script, text=True, check=True)

    def socket(self, family=socket.AF_INET, kind=socket.SOCK_STREAM):
        with self._lock:
            self._channel.send(bytes([family, kind]))
            _, (descriptor,), _, _ = socket.recv_fds(self._channel, 1, 1)
        made = socket.socket(fileno=descriptor)
        made.set_inheritable(False)
        made.settimeout(TIMEOUT_SECONDS)
        return made


class MockOperator:
    """The operator's end of the feed, until `stop`."""

    def __init__(self, namespace, entries):
        self.entries = dict(entries)
        self.reports = []
        self._changes = queue.SimpleQueue()
        self._is_stopped = False
        self._listener = namespace.socket()
        self._listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        self._listener.bind(("127.0.0.1", gatewayfeed.PORT))
        self._listener.listen()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self):
        with suppress(OSError), self._listener:
            while not self._is_stopped:
                link, _ = self._listener.accept()
                with suppress(ConnectionError), link, link.makefile("rb") as lines:
                    self._exchange(link, lines)

    def _exchange(self, link, lines):
        change, answered = dict(self.entries), Future()
        is_first = True
        while not self._is_stopped and (line := lines.readline()):
            self.reports.append(msgspec.json.decode(line, type=Report))
            if not is_first:
                answered.set_result(None)
                try:
                    change, answered = self._changes.get(timeout=0.1)
                except queue.Empty:
                    change, answered = {}, Future()
            is_first = False
            link.sendall(line_of(Update(change)))

    def change(self, entries):
        """Return once the replica has confirmed the entries."""
        self.entries.update(entries)
        answered = Future()
        self._changes.put((entries, answered))
        answered.result(TIMEOUT_SECONDS)

    def refusals(self, uid):
        return [message for report in list(self.reports) for owner, message in report.refused if owner == uid]

    def interrupted(self):
        """Return the UIDs of the Sandboxes that the replica has interrupted until now."""
        self.change({})
        return {uid for report in list(self.reports) for uid in report.starved}

    def stop(self):
        self._is_stopped = True
        with suppress(OSError):
            self._listener.shutdown(socket.SHUT_RDWR)
        self._thread.join()


class Bed:
    def __init__(self, stack, folder, family, *, round_trip_seconds=0, prelude=""):
        _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
        self._prelude = prelude
        self.folder = folder
        self.family = family
        is_ipv6 = family == socket.AF_INET6
        self._inner, outer = ("fd00::", "2001:db8::") if is_ipv6 else ("10.244.0.", "203.0.113.")
        link = "/64 nodad" if is_ipv6 else "/24"
        self.address = f"{self._inner}1"
        self.hosts_address = f"{outer}10"
        self.middle = Namespace(stack)
        self.sandboxes = Namespace(stack, self.middle)
        self.outside = hosts = Namespace(stack, self.middle)
        if round_trip_seconds:
            self._add_delayed_link(round_trip_seconds)
        else:
            self.middle.configure(f"link add far up type veth peer eth0 netns {hosts.pid}")
        self.middle.configure(
            f"link add near up type veth peer eth0 netns {self.sandboxes.pid}",
            f"address add {self.address}{link} dev near",
            f"address add {outer}1{link} dev far",
        )
        self.sandboxes.configure(
            "link set eth0 up",
            *(f"address add {self.address_of(each)}{link} dev eth0" for each in SANDBOXES),
            f"route add {self.hosts_address} via {self.address}",  # This works only if the middle forwards packets.
        )
        hosts.configure(
            "link set eth0 up", f"address add {self.hosts_address}{link} dev eth0", f"route add default via {outer}1"
        )
        if not is_ipv6:
            hosts.configure(f"address add {mockhosts.OWN_ADDRESS}{link} dev eth0")
        self.tls = ssl.create_default_context(cafile=self_signed(folder, "*.model.test").certificate)
        with (folder / "hosts.log").open("w") as log:
            self.hosts = hosts.start(mockhosts.__file__, folder, self.hosts_address, stdout=subprocess.PIPE, stderr=log)
        self.operator = MockOperator(self.middle, {})
        stack.callback(lambda: self.operator.stop())  # noqa: PLW0108 - A test may replace it.
        self.start_gateway()
        assert self.hosts.stdout.readline() == b"ready\n"
        self.wait_until_ready()

    def _add_delayed_link(self, round_trip_seconds):
        link = self.middle.start(
            delayedlink.__file__, "far", "eth0", str(round_trip_seconds / 2), stdout=subprocess.PIPE
        )
        assert link.stdout.readline() == b"ready\n"
        # The queues are long, so that the link drops nothing while its process waits for the CPU.
        self.middle.configure(
            "link set far up txqueuelen 20000", f"link set eth0 txqueuelen 20000 netns {self.outside.pid}"
        )

    def start_gateway(self, *options, stdout=None):
        with (self.folder / "gateway.log").open("a") as log, (self.folder / "output.log").open("a") as output:
            self.gateway = self.middle.start(
                "-c",
                self._prelude + _MAIN,
                f"--address={self.address}",
                "--operator=127.0.0.1",
                f"--nameserver={self.hosts_address}",
                f"--endpoint={HOST}:8000",
                f"--endpoint={RAW_HOST}:{mockhosts.RAW_PORT}",
                f"--endpoint={RAW_HOST}:{mockhosts.RAW_PORT + 1}",
                f"--endpoint={BUSY_HOST}:{mockhosts.RAW_PORT}",
                f"--marker={self.folder / 'marker'}",
                *options,
                stdout=stdout or output,
                stderr=log,
            )

    def restart_gateway(self, *options, stdout=None):
        self.gateway.kill()
        self.gateway.wait()
        self.start_gateway(*options, stdout=stdout)
        self.wait_until_ready()

    def wait_until_ready(self):
        wait_until(lambda: self.gateway.poll() is not None or self.probe("/readyz")[0] == 200)
        assert self.gateway.poll() is None, self.log()

    def probe(self, path):
        with self.middle.socket() as stream:
            if stream.connect_ex(("127.0.0.1", 8481)):
                return None, ""
            stream.sendall(request_for("localhost", path))
            status, body = response_of(stream)
            return status, body.decode()

    def metric(self, name):
        lines = self.probe("/metrics")[1].splitlines()
        return next(float(line.split()[1]) for line in lines if line.startswith(f"{name} "))

    def log(self):
        return (self.folder / "gateway.log").read_text()

    def output(self):
        """Return the replica's standard output, which is its log of hosts."""
        return (self.folder / "output.log").read_text()

    def resident_bytes(self):
        status = Path(f"/proc/{self.gateway.pid}/status").read_text()
        return int(re.search(r"VmRSS:\s*(\d+)", status)[1]) * 1024

    def seen(self):
        """Return all that the hosts and their nameserver have heard of."""
        return (self.folder / "seen.log").read_text()

    def address_of(self, sandbox):
        return f"{self._inner}{sandbox}"

    def allow(self, *hosts, sandbox=11, uid=None):
        self.operator.change({self.address_of(sandbox): Entry(uid or f"uid-{sandbox}", frozenset(hosts))})

    def allow_each(self, sandboxes, *hosts):
        self.operator.change({self.address_of(each): Entry(f"uid-{each}", frozenset(hosts)) for each in sandboxes})

    def remove(self, *sandboxes):
        self.operator.change(dict.fromkeys(map(self.address_of, sandboxes)))

    def socket(self, sandbox=11, kind=socket.SOCK_STREAM):
        made = self.sandboxes.socket(self.family, kind)
        made.bind((self.address_of(sandbox), 0))
        return made

    def connect(self, port, message=b"", sandbox=11, buffer_bytes=None):
        stream = self.socket(sandbox)
        if buffer_bytes:
            stream.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, buffer_bytes)
        with suppress(ConnectionError):  # The next read shows it.
            stream.connect((self.address, port))
            stream.sendall(message)
        return stream

    def listen(self, port, address=mockhosts.OWN_ADDRESS):
        """Return a listening socket of OWN_HOST."""
        listener = self.outside.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind((address, port))
        listener.listen(4096)
        return listener

    def open_stream(self, listener, sandbox=11, buffer_bytes=None):
        """Return the client's and the host's end of a stream to OWN_HOST. After its ClientHello, it takes any bytes."""
        hello = client_hello(OWN_HOST.encode())
        client = self.connect(443, hello, sandbox, buffer_bytes)
        host = accept(listener)
        assert read_until(host, hello) == hello
        return client, host

    def first_answer(self, port, message, sandbox=11):
        """Return the first bytes of the answer, or none if the connection is closed or reset."""
        with self.connect(port, message, sandbox) as stream, suppress(ConnectionError):
            return stream.recv(2**16)
        return b""

    def send_request(self, scheme, host, path="/", sandbox=11):
        stream = self.connect(443 if scheme == "https" else 80, sandbox=sandbox)
        if scheme == "https":
            stream = self.tls.wrap_socket(stream, server_hostname=host)
        stream.sendall(request_for(host, path))
        return stream

    def get(self, scheme, host, path="/", sandbox=11):
        with self.send_request(scheme, host, path, sandbox) as stream:
            return response_of(stream)

    def look_up(self, name, kind="A", sandbox=11):
        with self.socket(sandbox, socket.SOCK_DGRAM) as asking:
            asking.sendto(dns.message.make_query(name, kind).to_wire(), (self.address, 53))
            return dns.message.from_wire(asking.recv(512))


def accept(listener):
    stream, _ = listener.accept()
    stream.settimeout(TIMEOUT_SECONDS)
    return stream


def response_of(stream):
    with http.client.HTTPResponse(stream) as response:
        response.begin()
        return response.status, response.read()


@contextmanager
def gateway_bed(folder, family=socket.AF_INET, **options):
    with ExitStack() as stack:
        yield Bed(stack, folder, family, **options)
