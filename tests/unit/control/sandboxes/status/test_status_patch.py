"""Tests the smallest patch between two statuses, and the precision of timestamps."""

from datetime import UTC, datetime
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandberth.control.sandboxes.status.mergepatch import merge_patch, patched
from sandberth.kube.resources.objects import moment, utc
from sandberth.kube.resources.sandbox import SandboxStatus

VALUES = st.recursive(
    st.integers() | st.text(max_size=3) | st.lists(st.integers(), max_size=2),
    lambda inner: st.dictionaries(st.sampled_from("abc"), inner, max_size=3),
    max_leaves=8,
)
OBJECTS = st.dictionaries(st.sampled_from("abc"), VALUES, max_size=3)


@pytest.mark.slow
@given(old=OBJECTS, new=OBJECTS)
def test_applying_a_merge_patch_turns_the_old_object_into_the_new(old: dict[str, Any], new: dict[str, Any]) -> None:
    assert patched(old, merge_patch(old, new)) == new


@given(same=OBJECTS)
def test_merge_patch_of_equal_objects_is_empty(same: dict[str, Any]) -> None:
    assert merge_patch(same, same) == {}


def test_merge_patch_holds_changed_fields_and_null_for_removed_ones() -> None:
    status = SandboxStatus(pod_ip="10.0.0.1", pod_name="box")
    other = status.model_copy(update={"pod_ip": None, "restarts": 2})

    assert merge_patch(status.to_api(), other.to_api()) == {"podIP": None, "restarts": 2}


def test_applying_a_status_patch_keeps_the_fields_that_the_patch_omits() -> None:
    stored = {"podIP": "10.0.0.1", "ofANewerVersion": {"a": 1}, "placement": {"attempt": 1, "new": True}}

    changed = patched(stored, {"podIP": None, "placement": {"attempt": 2}})

    assert changed == {"ofANewerVersion": {"a": 1}, "placement": {"attempt": 2, "new": True}}


def test_sandbox_status_timestamps_are_truncated_to_whole_seconds() -> None:
    assert utc(1_767_323_045.987) == datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
    assert moment("2026-01-02T03:04:05Z") == datetime(2026, 1, 2, 3, 4, 5, tzinfo=UTC)
