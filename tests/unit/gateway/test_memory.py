"""Who gets a replica's memory, and who pays for a shortage. The sockets are fakes, so that a gibibyte is cheap."""

import random
from dataclasses import dataclass
from types import SimpleNamespace

import pytest

from sandberth.gateway import memory
from sandberth.gateway.memory import LIMIT_BYTES, Account, Buffer, Memory
from sandberth.gateway.sockets import KIB, MIB, MIN_BUFFER_BYTES
from tests.support.seeds import FIRST_SEED

PROCESS_BYTES = 128 * MIB  # As in the module's example.
CAPACITY_BYTES = 736 * MIB
ACCOUNTS_LIMIT_BYTES = 800 * MIB


@dataclass
class FakeSocket:
    buffer_bytes: int = MIN_BUFFER_BYTES
    input_bytes: int = 0
    output_bytes: int = 0


@pytest.fixture(autouse=True)
def _fake_kernel(monkeypatch):
    def resize(socket, size_bytes):
        socket.buffer_bytes = size_bytes

    kernel = SimpleNamespace(
        held_bytes=lambda socket: max(socket.buffer_bytes, socket.input_bytes) + socket.output_bytes,
        has_input=lambda socket: socket.input_bytes > 0,
        set_buffer=resize,
        enlarge_buffer=resize,
    )
    monkeypatch.setattr(memory, "sockets", kernel)


class Replica:
    def __init__(self, max_accounts=10**6):
        self.requested = []
        self.cut = []
        self.memory = Memory(self.requested.append, max_accounts)
        self.wait()

    def wait(self, seconds=1):
        for _ in range(seconds):
            self.memory.start_second(PROCESS_BYTES)

    def next_round(self):
        while self.requested:
            self.requested.pop()()

    def connect(self, sandbox, queued_bytes=0, *, is_named=True):
        """Return the new connection's account, or None if it is refused."""
        buffer = Buffer(FakeSocket(output_bytes=queued_bytes), MIN_BUFFER_BYTES)
        account = Account(sandbox, [buffer], lambda: self.cut.append(account), is_named)
        return account if self.memory.open(account) else None

    def fill(self, mebibytes, sandboxes=10, *, is_named=True):
        """Let some Sandboxes hold this much in all, with a mebibyte for each connection."""
        queued_bytes = MIB - 28 * KIB
        return [self.connect(f"other-{n % sandboxes}", queued_bytes, is_named=is_named) for n in range(mebibytes)]

    def download(self, account, size_bytes=16 * MIB):
        (buffer,) = account.buffers
        for _ in range(size_bytes // (64 * KIB)):
            self.memory.note_traffic(account, buffer, 64 * KIB)
        return buffer.socket


@pytest.fixture
def replica():
    return Replica()


def test_process_leaves_the_capacity_of_the_example(replica):
    replica.fill(256)

    assert (replica.memory.capacity_bytes, replica.memory.held_bytes) == (CAPACITY_BYTES, 256 * MIB)
    assert LIMIT_BYTES < 1024 * MIB


def test_download_gets_a_large_buffer_which_counts_while_it_is_empty(replica):
    account = replica.connect("a")

    assert replica.download(account).buffer_bytes == 8 * MIB
    assert replica.memory.held_bytes > 8 * MIB


def test_stream_of_events_keeps_its_small_buffer(replica):
    account = replica.connect("a")
    for _ in range(100):
        replica.memory.note_traffic(account, account.buffers[0], 5 * KIB)
        replica.wait()

    assert account.buffers[0].socket.buffer_bytes == MIN_BUFFER_BYTES


def test_many_downloads_of_one_sandbox_stay_within_its_share_and_leave_a_neighbour_its_speed(replica):
    for _ in range(100):
        replica.download(replica.connect("greedy"))

    assert replica.memory.held_bytes < CAPACITY_BYTES / 16 + 100 * 88 * KIB
    assert replica.download(replica.connect("neighbour")).buffer_bytes == 8 * MIB


def test_idle_connections_do_not_use_up_a_share(replica):
    for _ in range(2000):
        replica.connect("a")

    assert replica.download(replica.connect("a")).buffer_bytes == 8 * MIB


def test_downloads_alone_never_fill_a_replica(replica):
    accounts = [replica.connect(sandbox) for sandbox in range(500) for _ in range(4)]
    for account in accounts:
        replica.download(account, 8 * MIB)

    assert replica.memory.held_bytes <= CAPACITY_BYTES


def test_finished_download_keeps_its_buffer_until_its_sandbox_lacks_room(replica):
    socket = replica.download(replica.connect("a"))
    replica.wait(2)
    assert socket.buffer_bytes == 8 * MIB

    replica.fill(600)
    replica.wait()
    assert socket.buffer_bytes == MIN_BUFFER_BYTES


def test_running_and_paused_downloads_keep_their_buffers_while_the_replica_is_not_full(replica):
    running = replica.connect("a")
    paused = replica.download(replica.connect("a"))
    paused.input_bytes = MIB
    replica.download(running)
    replica.fill(700)

    for _ in range(3):
        replica.download(running)
        replica.wait()

    assert (running.buffers[0].socket.buffer_bytes, paused.buffer_bytes) == (8 * MIB, 8 * MIB)


def test_full_replica_takes_back_buffers_before_it_drops_or_refuses_anything(replica):
    socket = replica.download(replica.connect("a"))
    replica.fill(732, is_named=False)

    replica.next_round()

    assert socket.buffer_bytes == MIN_BUFFER_BYTES
    assert not replica.cut
    assert replica.connect("other-0")


def test_unnamed_connections_go_before_the_streams_of_a_sandbox_that_holds_far_more(replica):
    streams = [replica.connect("innocent", 3 * MIB) for _ in range(20)]
    for _ in range(30):
        replica.fill(40, sandboxes=40, is_named=False)
        replica.wait()

    assert replica.cut
    assert not set(replica.cut) & set(streams)
    assert replica.memory.held_bytes <= CAPACITY_BYTES
    assert replica.connect("innocent")


def test_neighbour_has_a_moment_to_name_its_host_on_a_full_replica(replica):
    replica.fill(750)
    new = replica.connect("neighbour", is_named=False)

    replica.wait()
    assert not replica.cut

    replica.wait()
    assert replica.cut == [new]


def test_full_replica_refuses_those_who_hold_most_until_it_has_room_again(replica):
    heavy = replica.fill(750)
    replica.connect("installer", 20 * MIB)
    replica.wait()

    assert not replica.connect("other-0")
    assert replica.connect("installer")
    assert replica.connect("newcomer")
    assert not replica.cut

    for account in heavy[:50]:
        replica.memory.close(account)
    replica.wait()
    assert replica.connect("other-0")


def test_only_a_review_cuts_and_it_takes_the_largest_streams_of_the_sandbox_that_holds_most(replica):
    replica.fill(600)
    replica.connect("neighbour", 50 * MIB)
    largest = replica.connect("heaviest", 40 * MIB)
    for _ in range(6):
        replica.connect("heaviest", 20 * MIB)
    assert not replica.cut

    replica.next_round()

    assert replica.cut == [largest]


def test_queue_that_its_peer_has_taken_is_no_reason_to_cut(replica):
    replica.connect("a", 500 * MIB).buffers[0].socket.output_bytes = 0
    replica.fill(400)

    replica.next_round()

    assert not replica.cut
    assert replica.memory.held_bytes < 401 * MIB


def test_larger_process_leaves_less_for_connections(replica):
    replica.fill(700)

    replica.memory.start_second(300 * MIB)

    assert replica.memory.held_bytes == LIMIT_BYTES - 300 * MIB


def test_last_descriptors_are_kept_for_those_who_hold_little():
    replica = Replica(max_accounts=100)
    replica.fill(100, sandboxes=2)
    replica.wait()

    assert not replica.connect("other-0")
    assert replica.connect("neighbour")


@pytest.mark.parametrize("seed", range(FIRST_SEED, FIRST_SEED + 5))
def test_generated_histories_stay_near_the_limit_and_leave_nothing_behind(replica, seed):
    rng = random.Random(seed)
    accounts = []
    for step in range(3000):
        queued_bytes = rng.choice((0, 64 * KIB, 3 * MIB))
        if new := replica.connect(rng.randrange(50), queued_bytes, is_named=rng.random() < 0.9):
            accounts.append(new)
        some = rng.choice(accounts)  # It may be closed or cut already.
        if rng.random() < 0.1:
            replica.memory.close(some)
        some.buffers[0].socket.output_bytes += 256 * KIB
        replica.download(some, rng.choice((64 * KIB, MIB)))
        replica.next_round()
        if step % 200 == 0:
            replica.wait()
        assert replica.memory.held_bytes <= ACCOUNTS_LIMIT_BYTES + 16 * MIB

    assert replica.cut
    assert len(replica.cut) == len(set(replica.cut))
    for account in accounts:
        replica.memory.close(account)
    assert (replica.memory.held_bytes, replica.memory._held_by, replica.memory._share_used_by) == (0, {}, {})
