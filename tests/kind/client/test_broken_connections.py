"""Breaks connections at seeded moments during commands and file calls. A call may fail, but never be wrong."""

import hashlib
import os
import shutil
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from random import Random
from threading import Timer

import pytest

from sandberth import Client, ExecInterrupted, FileError
from tests.integration.support.relay import relayed
from tests.kind.busybox import BUSYBOX, load_busybox_images
from tests.kind.driver import IMAGE

SEED = int(os.environ.get("SANDBERTH_SEED", "1"))
FIELDS = {"run_as": "AlwaysRoot", "cpu": "1", "memory": "256Mi"}
API_SERVER_START_SECONDS = 5  # It needs at least this long until it serves requests.
STORED = "ls -l /proc/[0-9]*/fd/4 2>/dev/null | grep sandberth-output"


def sh(script):
    return ["sh", "-c", script]


def numbers(count):
    return "".join(f"{number}\n" for number in range(1, count + 1))


class Calls:
    """Makes calls through a relay, and checks their effects through a client whose connections never break."""

    def __init__(self, sandbox, witness, folder, rng):
        self._sandbox = sandbox
        self._witness = witness
        self._folder = folder
        self._rng = rng
        self.begin = None  # The test sets the function that starts the timer for the cut.
        self._content = rng.randbytes(6_000_000)

    def plain_command(self, name):
        self._command(name, rounds=3, resumable=False)

    def resumable_command(self, name):
        try:
            self._command(name, rounds=self._rng.choice([0, 3]), resumable=True)
        except ExecInterrupted as error:
            raise AssertionError(f"a resumable command was lost: {error}") from error

    def command_with_input(self, name):
        script = f"cat >/tmp/new && mv /tmp/new /tmp/{name}; sleep 0.2; sha256sum </tmp/{name}"
        try:
            done = self._sandbox.exec(sh(script), stdin=self._content, timeout=None)
        except ExecInterrupted:
            assert self._take(name) is None, "the command was lost although it had all its input, or took a part for it"
            raise
        assert done.stdout.split()[0] == hashlib.sha256(self._content).hexdigest()
        self._take(name)

    def write(self, name):
        self._replace(name, lambda: self._sandbox.files.write(f"/tmp/{name}", self._content))

    def upload(self, name):
        (self._folder / "source").write_bytes(self._content)
        self._replace(name, lambda: self._sandbox.files.upload(self._folder / "source", f"/tmp/{name}"))

    def read(self, _):
        self._witness.files.write("/tmp/source", self._content)
        self.begin()
        assert self._sandbox.files.read_bytes("/tmp/source") == self._content

    def download(self, name):
        self._witness.files.write("/tmp/source", self._content)
        target = self._folder / name
        target.write_bytes(b"old")
        self.begin()
        try:
            self._sandbox.files.download("/tmp/source", target)
        except ExecInterrupted, FileError:
            assert target.read_bytes() in {b"old", self._content}
            raise
        assert target.read_bytes() == self._content

    def _command(self, name, *, rounds, resumable):
        printing = f"for n in $(seq {rounds}); do seq 100000; echo $n >&2; sleep 0.05; done"
        try:
            done = self._sandbox.exec(sh(f"echo ran >>/tmp/{name}; {printing}; exit 3"), resumable=resumable)
        except ExecInterrupted:
            assert self._take(name) in {None, b"", b"ran\n"}
            raise
        assert (done.exit_code, done.stdout, done.stderr) == (3, numbers(100_000) * rounds, numbers(rounds))
        assert self._take(name) == b"ran\n"

    def _replace(self, name, call):
        self._witness.files.write(f"/tmp/{name}", "old")
        self.begin()
        try:
            call()
        except ExecInterrupted:
            assert self._take(name) in {b"old", self._content}
            raise
        assert self._take(name) == self._content

    def _take(self, name):
        with suppress(FileNotFoundError):
            content = self._witness.files.read_bytes(f"/tmp/{name}")
            self._witness.exec(["rm", f"/tmp/{name}"])
            return content
        return None


KINDS = (
    "plain_command",
    "resumable_command",
    "resumable_command",
    "command_with_input",
    "write",
    "upload",
    "read",
    "download",
)


@pytest.mark.timeout(1200)
@pytest.mark.parametrize("image", [IMAGE, BUSYBOX], ids=["debian", "busybox"])
@pytest.mark.parametrize("cuts", [16, pytest.param(200, marks=pytest.mark.soak)])
def test_each_call_gives_its_exact_result_or_an_error_if_its_connection_breaks(cluster, client, tmp_path, image, cuts):
    load_busybox_images(cluster)
    rng = Random(SEED)
    outcomes = Counter()
    kubeconfig = shutil.copyfile(cluster.kind.kubeconfig, tmp_path / "kubeconfig")
    with (
        closing(relayed(kubeconfig)) as relay,
        Client(kubeconfig=kubeconfig, namespace=client.namespace) as through_relay,
        client.open(image, **FIELDS) as witness,
    ):
        sandbox = through_relay.get(witness.name)
        calls = Calls(sandbox, witness, tmp_path, rng)
        for number in range(cuts):
            kind = KINDS[number % len(KINDS)]
            if rng.random() < 0.7:
                sandbox.exec(["true"])  # With an open shell, the cut hits a later step of the call.
            cut = Timer(0.003 * 100 ** rng.random(), relay.disconnect)
            calls.begin = cut.start
            if "command" in kind:
                calls.begin()
            try:
                getattr(calls, kind)(f"file-{number}")
                outcomes[kind, "exact"] += 1
            except ExecInterrupted:
                outcomes[kind, "error"] += 1
            cut.join()

        assert witness.exec(sh("ls -A /tmp | grep sandberth-input")).stdout == ""
        print(sorted(outcomes.items()), witness.exec(sh(STORED), resumable=False).stdout)


@pytest.mark.parametrize(("size", "is_stored"), [("1023Mi", False), ("1Gi", True)])
def test_output_is_stored_only_on_a_large_disk(client, size, is_stored):
    with client.open(IMAGE, ephemeral_storage=size, **FIELDS) as sandbox:
        during = sandbox.exec(sh(STORED)).stdout

        assert bool(during) == is_stored
        assert sandbox.exec(sh(STORED), resumable=False).stdout == ""


@pytest.mark.parametrize(("image", "user"), [(IMAGE, None), (IMAGE, "nobody"), (BUSYBOX, None)])
def test_command_can_neither_find_nor_delete_its_stored_output(cluster, client, tmp_path, image, user):
    load_busybox_images(cluster)
    search = "grep -Ras needle /tmp /var/tmp; find /tmp /var/tmp -mindepth 1"
    wait = "touch /dev/shm/waiting; until [ -e /dev/shm/go ]; do sleep 0.1; done"
    script = f"echo needle; sleep 0.2; {search}; find /tmp /var/tmp -mindepth 1 -delete; {wait}; seq 100000"
    kubeconfig = shutil.copyfile(cluster.kind.kubeconfig, tmp_path / "kubeconfig")
    with (
        ThreadPoolExecutor() as threads,
        closing(relayed(kubeconfig)) as relay,
        Client(kubeconfig=kubeconfig, namespace=client.namespace) as through_relay,
        client.open(image, **FIELDS) as witness,
    ):
        witness.exec(sh("find /tmp /var/tmp -mindepth 1 -delete"))
        running = threads.submit(through_relay.get(witness.name).exec, sh(script), user=user, timeout=120)
        # The search could otherwise find the folder in which this command briefly prepares its own files.
        witness.exec(sh("until [ -e /dev/shm/waiting ]; do sleep 0.1; done"), resumable=False)

        relay.disconnect()
        witness.exec(["touch", "/dev/shm/go"])

        assert running.result().stdout == "needle\n" + numbers(100_000)


def test_full_disk_spoils_neither_a_long_command_nor_the_file_that_a_write_would_replace(cluster, client):
    with client.open(IMAGE, **FIELDS) as sandbox:
        sandbox.exec(["touch", "/tmp/marker-" + sandbox.uid], check=True)
        find = f"ls -d /proc/[0-9]*/root/tmp/marker-{sandbox.uid} | head -n 1 | cut -d / -f 3"
        mount = f"nsenter --mount --target $({find}) mount -t tmpfs -o size=3m small /var/tmp"
        cluster.on_node(sandbox.node, "sh", "-c", mount)
        sandbox.files.write("/var/tmp/file", "old")

        assert sandbox.exec(["seq", "1000000"], timeout=None).stdout == numbers(1_000_000)
        for size in (2_000_000, 4_000_000):
            with pytest.raises(FileError, match="No space left"):
                sandbox.files.write("/var/tmp/file", bytes(size))
        assert sandbox.exec(sh("ls -A /var/tmp; cat /var/tmp/file")).stdout == "file\nold"


@pytest.mark.alone
@pytest.mark.soak
@pytest.mark.timeout(600)
def test_command_of_five_minutes_survives_a_restart_of_the_api_server_and_of_the_kubelet(cluster, client):
    script = "for n in $(seq 300); do seq 5000; echo $n >&2; sleep 1; done; exit 3"
    with client.open(IMAGE, **FIELDS) as sandbox, ThreadPoolExecutor() as threads:
        running = threads.submit(sandbox.exec, sh(script), timeout=None)
        time.sleep(30)
        cluster.on_node(cluster.control_plane, "pkill", "-9", "kube-apiserver")
        time.sleep(120)
        cluster.on_node(sandbox.node, "sh", "-c", "systemctl stop kubelet; sleep 15; systemctl start kubelet")

        done = running.result()

    assert (done.exit_code, done.stdout, done.stderr) == (3, numbers(5000) * 300, numbers(300))


@contextmanager
def stopped_api_server(cluster):
    """Kill the API server, and let the kubelet start it again after the block."""
    manifest = "/etc/kubernetes/manifests/kube-apiserver.yaml"
    set_aside = "/etc/kubernetes/kube-apiserver.yaml"
    cluster.on_node(cluster.control_plane, "mv", manifest, set_aside)
    try:
        # After SIGTERM alone it would keep serving open connections for a while.
        cluster.on_node(cluster.control_plane, "pkill", "-9", "kube-apiserver", check=False)
        yield
    finally:
        cluster.on_node(cluster.control_plane, "mv", set_aside, manifest)


@pytest.mark.alone
@pytest.mark.soak
@pytest.mark.timeout(600)
def test_session_keeps_its_files_through_an_outage_of_90_seconds_during_a_command_and_between_two(
    cluster, client, caplog
):
    script = "echo ran >>/tmp/runs; sleep 20; cat /tmp/work /tmp/runs"
    with client.open(IMAGE) as busy, client.open(IMAGE) as idle, ThreadPoolExecutor() as threads:
        for sandbox in (busy, idle):
            sandbox.files.write("/tmp/work", "work\n")
        during = threads.submit(busy.exec, sh(script))
        busy.exec(sh("until [ -e /tmp/runs ]; do sleep 0.1; done"), check=True)

        with stopped_api_server(cluster):
            between = threads.submit(idle.exec, sh(script))
            reading = threads.submit(idle.files.read, "/tmp/work")
            time.sleep(90 - API_SERVER_START_SECONDS)
            assert not any(call.done() for call in (during, between, reading))

        assert (during.result().stdout, between.result().stdout) == ("work\nran\n", "work\nran\n")
        assert [reading.result(), busy.files.read("/tmp/work")] == ["work\n", "work\n"]
    assert caplog.text.count("Commands and file calls wait") == 1
