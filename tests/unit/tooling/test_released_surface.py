"""Tests that every released interface still exists and accepts at least the input that it accepted before."""

import pytest

from tests.released.comparison import breaks
from tests.released.surface import metric_lines, recorded, surface
from tests.support.exposition import documented

# CORRECTIONS maps each intended change to a released interface, as the compatibility test prints it, to its reason.
# An entry is allowed only for a changed default, or for a change that the test cannot classify as safe or breaking.
CORRECTIONS = {}


@pytest.fixture(scope="module")
def found():
    return breaks(recorded(), surface())


def test_current_public_api_is_backward_compatible_with_the_released_versions(found):
    assert [each.text for each in found if not (each.may_be_corrected and each.text in CORRECTIONS)] == []


def test_backward_compatibility_check_covers_every_documented_metric():
    assert documented().keys() <= {line.split()[1] for line, _ in metric_lines()}


def test_list_of_accepted_api_changes_has_no_stale_entries(found):
    assert CORRECTIONS.keys() <= {each.text for each in found if each.may_be_corrected}


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"required": []}, {"required": ["new"]}),
        ({"type": ["string", "integer"]}, {"type": ["string"]}),
        ({"type": ["text"]}, {"type": ["integer"]}),
        ({}, {"type": ["string"]}),
        ({"enum": ["a", "b"]}, {"enum": ["a", "c"]}),
        ({}, {"enum": ["a"]}),
        ({"minimum": 1}, {"minimum": 2}),
        ({}, {"minimum": 1}),
        ({"maximum": 9}, {"maximum": 8}),
        ({}, {"maxLength": 9}),
        ({"pattern": "^a"}, {"pattern": "^b"}),
        ({"rules": ["a"]}, {"rules": ["a", "b"]}),
        ({"default": 1}, {"default": 2}),
        ({"default": 1}, {}),
        ({}, {"default": 1}),
        ({"positional": ["a", "b"]}, {"positional": ["b", "a"]}),
        ({"labels": ["node"]}, {"labels": []}),
        ({"environment": ["OLD"]}, {"environment": ["NEW"]}),
        ({"gives": ["string"]}, {"gives": ["null", "string"]}),
        ({"path": ".a"}, {"path": ".b"}),
    ],
)
def test_compatibility_check_reports_a_breaking_change_if_an_api_accepts_fewer_inputs_than_before(before, after):
    assert len(breaks({"line": before}, {"line": after})) == 1


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ({"required": ["old"]}, {"required": []}),
        ({"type": ["string"]}, {"type": ["string", "integer"]}),
        ({"type": ["integer"]}, {"type": ["number"]}),
        ({"type": ["string"]}, {}),
        ({"enum": ["a"]}, {"enum": ["b", "a"]}),
        ({"minimum": 1}, {"minimum": 0}),
        ({"maximum": 9}, {}),
        ({"pattern": "^a"}, {}),
        ({"rules": ["a", "b"]}, {"rules": ["a"]}),
        ({"positional": ["a"]}, {"positional": ["a", "b"]}),
        ({"labels": ["node"]}, {"labels": ["node", "zone"]}),
        ({"gives": ["null", "string"]}, {"gives": ["string"]}),
    ],
)
def test_compatibility_check_reports_no_breaking_change_if_an_api_accepts_more_inputs_than_before(before, after):
    assert breaks({"line": before}, {"line": after, "new line": {"required": ["all"]}}) == []


def test_removal_of_a_released_api_cannot_be_listed_as_an_accepted_change():
    assert [(each.text, each.may_be_corrected) for each in breaks({"line": {}}, {})] == [("line is gone", False)]
