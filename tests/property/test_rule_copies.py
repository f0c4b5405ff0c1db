"""Holds the copies of rules, which exist for speed or for their rounding, to their owners `Node` and `Account`."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.placement import spare
from sandberth.core.placement.fit import shortage
from sandberth.core.placement.load import terms_of
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.request import Request
from sandberth.core.resources import Requests
from tests.support.builders import (
    GIB,
    NOW_S,
    a_fleet,
    a_node,
    a_size,
    an_allocatable,
    hold,
    settings_of,
    some_requirements,
)

PERCENTS = st.integers(100, 2_000)


@st.composite
def nodes(draw):
    fleet = a_fleet(a_node("a", allocatable=an_allocatable(cpu_millicores=draw(st.integers(100, 500_000)))))
    fleet.set_settings("uid-of-a", settings_of(overcommit_percent=draw(st.none() | PERCENTS)))
    return fleet.by_name("a")


@given(nodes(), PERCENTS, st.integers(-1, 1))
def test_fit_check_rejects_exactly_the_sizes_above_the_overcommitted_cpu(node, percent, offset):
    capacity = node.overcommitted_cpu(percent)
    size = int(capacity) + offset

    why = shortage(node, some_requirements(size), node.overcommit_percent(percent))

    assert (why is Rejection.OVERCOMMIT) == (size > capacity)


@given(nodes(), PERCENTS)
def test_cpu_term_is_a_share_of_the_overcommitted_cpu(node, percent):
    request = Request(node.fleet, some_requirements(500), Parameters(overcommit_percent=percent), Random(1), NOW_S)

    assert terms_of(node, request, accounted_cpu=0).cpu_term == pytest.approx(500 / node.overcommitted_cpu(percent))


@given(nodes(), PERCENTS, st.integers(1, 100))
def test_target_load_is_a_share_of_the_overcommitted_cpu(node, percent, target):
    room = spare._room(node, Parameters(overcommit_percent=percent, target_load_percent=target))

    assert room.nominal_cpu == pytest.approx(target / 100 * node.overcommitted_cpu(percent))


@given(*[st.integers(0, 32).map(lambda gib: gib * GIB)] * 4)
def test_fit_check_rejects_exactly_the_pods_whose_reserved_memory_does_not_fit(held, requested, size, request_bytes):
    fleet = a_fleet(a_node("a"))
    node = fleet.by_name("a")
    hold(fleet, "a", pod_uid="other", nominal=a_size(100, held), requests=Requests(100, requested))

    why = shortage(node, some_requirements(100, size, requests=Requests(100, request_bytes)), 400)

    assert (why is Rejection.MEMORY) == (node.account.reserved_memory(size, request_bytes) > 32 * GIB)
