"""Tests that what the last release's manual shows still works, or that the changelog has its upgrade step."""

import pytest

from tests.released import release
from tests.released.comparison import breaks
from tests.released.manual import shown_by_manual
from tests.released.surface import PRODUCT, metric_lines, recorded, surface
from tests.support.exposition import documented


def test_this_version_breaks_exactly_what_is_listed_as_deliberate():
    found = breaks(recorded(), surface())

    assert sorted(found) == sorted(release.BREAKS), "undo the break, or enter it in tests/released/release.py"


def test_changelog_has_the_step_for_each_deliberate_break():
    changelog = (PRODUCT / "CHANGELOG.md").read_text()
    since_release = changelog[: changelog.index(f"\n## {release.VERSION}\n")]

    assert [text for text, step in release.BREAKS.items() if not step or step not in since_release] == []


def test_backward_compatibility_check_covers_every_documented_metric():
    assert documented().keys() <= {line.split()[1] for line, _ in metric_lines()}


def test_record_has_only_the_names_that_a_page_for_users_shows_as_code(tmp_path):
    (tmp_path / "README.md").write_text("A conflict. `sandbox.exec(cwd=)` and `nodeName`\n\n    HOME=/ sandberth\n")
    (tmp_path / "docs").mkdir()
    (tmp_path / "docs/architecture.md").write_text("`sandberth.dev/claimed-at`")
    shown = [
        "python Sandbox.exec(cwd)",
        "python Status.node_name",
        "python Client.__enter__",
        "environment HOME",
        "cli",
    ]
    hidden = [
        "python ApiError.conflict",
        "python Sandbox.exec(raw)",
        "python Sandbox.internal(cwd)",
        "name sandberth.dev/claimed-at",
        "environment GOGC",
    ]

    assert list(shown_by_manual(dict.fromkeys(shown + hidden), tmp_path)) == shown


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


def test_compatibility_check_reports_a_removal():
    assert breaks({"line": {}}, {}) == ["line is gone"]
