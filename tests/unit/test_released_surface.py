"""What a release offers stays: every line of its surface is still there, and takes at least what it took."""

import pytest

from tests.released.comparison import breaks
from tests.released.surface import metric_lines, recorded, surface
from tests.unit.test_metrics import documented

# What was changed on purpose, as the first test words it -> why. Only defaults, and what no program can compare.
CORRECTIONS = {
    'chart.image.tag: default was "dev", is ""': "A chart must install the image of its own version.",
}


@pytest.fixture(scope="module")
def found():
    return breaks(recorded(), surface())


def test_nothing_of_the_release_is_gone_or_narrower(found):
    assert [each.text for each in found if not (each.may_be_corrected and each.text in CORRECTIONS)] == []


def test_the_surface_has_every_documented_metric():
    assert documented().keys() <= {line.split()[1] for line, _ in metric_lines()}


def test_every_correction_is_of_something_that_did_change(found):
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
def test_less_than_before_is_a_break(before, after):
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
def test_more_than_before_is_no_break(before, after):
    assert breaks({"line": before}, {"line": after, "new line": {"required": ["all"]}}) == []


def test_a_line_that_is_gone_cannot_be_corrected():
    assert [(each.text, each.may_be_corrected) for each in breaks({"line": {}}, {})] == [("line is gone", False)]
