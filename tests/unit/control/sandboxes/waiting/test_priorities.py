"""Tests when the operator lists PriorityClasses, and what it does if it cannot."""

import pytest

from sandberth.kube.api.errors import ApiError
from tests.support.api_fakes import PriorityClasses
from tests.support.builders import a_fleet, a_node
from tests.unit.fake_api import Harness

FORBIDDEN = ApiError(403, "Forbidden", "no permission")


@pytest.fixture
def classes():
    return PriorityClasses()


@pytest.fixture
async def harness(classes):
    harness = Harness(a_fleet(a_node(cordoned=True)))
    harness.api.client = classes
    return harness


@pytest.fixture
def priorities(harness):
    return harness.reconciler.waits.priorities


async def test_value_of_a_known_priority_class_is_read_again_only_after_ten_seconds(harness, classes, priorities):
    await priorities.refresh("high")
    classes.values["high"] = 200

    harness.now_s += 9
    await priorities.refresh("high")
    assert priorities.value("high") == 100

    harness.now_s += 2
    await priorities.refresh("high")
    assert priorities.value("high") == 200


async def test_priority_class_missing_from_the_cache_is_read_from_the_api_server_immediately(classes, priorities):
    await priorities.refresh("high")
    classes.values["low"] = -5

    await priorities.refresh("low")

    assert priorities.value("low") == -5


async def test_server_error_while_listing_priority_classes_is_raised(classes, priorities):
    classes.error = ApiError(503, "ServiceUnavailable", "try again")

    with pytest.raises(ApiError, match="try again"):
        await priorities.refresh("high")

    assert priorities.problem == ""


async def test_forbidden_list_of_priority_classes_is_retried_every_ten_seconds_and_logged_once(
    harness, classes, priorities, caplog
):
    classes.error = FORBIDDEN

    for seconds in (0, 9, 2):
        harness.now_s += seconds
        await priorities.refresh("high")

    assert classes.requests == 2
    assert caplog.text.count("may not list priorityclasses") == 1


async def test_priority_classes_apply_once_the_missing_permission_is_granted(harness, classes, priorities):
    classes.error = FORBIDDEN
    await priorities.refresh("high")
    assert priorities.value("high") == 0
    classes.error = None
    harness.now_s += 11

    await priorities.refresh("high")

    assert (priorities.value("high"), priorities.problem) == (100, "")


async def test_sandbox_status_says_so_if_the_operator_may_not_list_priority_classes(harness, classes):
    classes.error = FORBIDDEN
    template = {"spec": {"priorityClassName": "high", "containers": [{"name": "main", "image": "busybox"}]}}

    await harness.step(harness.apply(image=None, podTemplate=template))

    assert "may not list priorityclasses" in harness.status()["conditions"][0]["message"]
