"""Reading any YAML or JSON file returns JSON values or raises ValueError."""

import json
from contextlib import suppress

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from sandberth.kube.documents import read_documents, text_of

PIECES = [
    *"{}[]:,-?|>'\"#\t\n 0189xe._y",
    ": ",
    "- ",
    "&a ",
    "*a",
    "<<: ",
    "---\n",
    "!!int ",
    "!!set ",
    "!!binary ",
    "!plain ",
]


@pytest.mark.slow
@settings(max_examples=500)
@given(st.binary() | st.lists(st.sampled_from(PIECES)).map(lambda pieces: "".join(pieces).encode()))
@example(b"&a [*a]")
@example(b"a: " + b"[" * 100_000)
@example(b"!plain [a]")
def test_reading_any_manifest_file_returns_json_values_or_raises_value_error(content):
    with suppress(ValueError):
        json.dumps(read_documents(text_of(content)))


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ("```yaml\na: b\n```", "code fence in line 1"),
        ("a:\n\tb: c", "tab in line 2"),
        ("a: b\nc:\u00a0d\ne: f", "no-break space in line 2"),
    ],
)
def test_yaml_parse_error_names_the_line_that_has_a_code_fence_a_tab_or_a_no_break_space(text, hint):
    with pytest.raises(ValueError, match=hint):
        read_documents(text)
