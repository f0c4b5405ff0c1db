"""Tests which Sandboxes count as sharing their CPU."""

import pytest

from sandberth.client.commands.reservations import reserves_cpu


def with_template(resources):
    return {"podTemplate": {"spec": {"containers": [{"name": "other"}, {"name": "main", "resources": resources}]}}}


@pytest.mark.parametrize(
    ("spec", "is_reserved"),
    [
        ({"resources": {"cpu": 1}}, False),
        ({"resources": {"cpu": 1, "minCpu": 0.5}}, False),
        ({"resources": {"cpu": 1, "minCpu": "1000m"}}, True),
        (with_template({"limits": {"cpu": 1}}), True),
        (with_template({"requests": {"cpu": "500m"}, "limits": {"cpu": 1}}), False),
    ],
)
def test_cpu_is_reserved_only_if_all_of_it_is_requested(spec, is_reserved):
    assert reserves_cpu(spec, "main") is is_reserved
