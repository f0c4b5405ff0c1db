"""Holds the copies of R x allocatable CPU, which exist for speed or for their rounding, to the one in `Node`."""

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
from tests.support.builders import NOW_S, a_fleet, a_node, an_allocatable, settings_of, some_requirements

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
