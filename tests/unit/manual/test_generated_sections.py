"""Tests that `make reference` has nothing to change."""

from hack.generate import reference


def test_every_generated_section_of_the_manual_is_up_to_date() -> None:
    stale = [page for page in reference.pages() if page.read_text() != reference.written(page.read_text())]

    assert stale == [], "run `make reference`"
