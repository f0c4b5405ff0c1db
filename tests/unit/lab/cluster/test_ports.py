import random
import socket

import pytest

from sandberth.lab.cluster.ports import LOOPBACK, HeldPorts, accepts_connections, candidate_ports


def test_tcp_port_reserved_for_a_local_cluster_can_be_bound_only_after_it_is_released() -> None:
    held = HeldPorts(["a", "b"], avoid=(), rng=random.Random())
    other = socket.socket()

    with pytest.raises(OSError, match="in use"):
        other.bind((LOOPBACK, held.numbers["a"]))
    held.release("a")
    other.bind((LOOPBACK, held.numbers["a"]))

    other.close()
    held.release()


def test_two_local_clusters_reserve_different_tcp_ports_even_with_the_same_random_seed() -> None:
    first = HeldPorts(["a", "b"], avoid=(), rng=random.Random(1))
    second = HeldPorts(["a", "b"], avoid=(), rng=random.Random(1))

    assert set(first.numbers.values()).isdisjoint(second.numbers.values())

    first.release()
    second.release()


def test_local_cluster_does_not_reserve_tcp_ports_that_the_caller_excludes() -> None:
    first = HeldPorts(["a"], avoid=(), rng=random.Random(2))
    first.release()

    second = HeldPorts(["a"], avoid=first.numbers.values(), rng=random.Random(2))

    assert second.numbers != first.numbers
    second.release()


@pytest.mark.parametrize(
    ("ephemeral", "chosen"),
    [
        ((32_768, 60_999), range(20_000, 32_768)),
        ((15_000, 60_999), range(61_000, 65_536)),
        ((1_024, 65_535), range(20_000, 65_536)),
    ],
)
def test_local_cluster_picks_its_ports_outside_the_kernels_ephemeral_range_where_possible(
    ephemeral: tuple[int, int], chosen: range
) -> None:
    assert candidate_ports(ephemeral) == chosen


def test_port_reserved_for_a_local_cluster_accepts_no_connections() -> None:
    held = HeldPorts(["a"], avoid=(), rng=random.Random())

    assert not accepts_connections(held.numbers["a"])

    held.release()
