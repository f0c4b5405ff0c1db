"""Tests tolerations, from the text that people type to the Pod."""

from contextlib import suppress

import pytest
from hypothesis import given
from hypothesis import strategies as st

from sandberth.kube.podbuilding.building import base_pod_spec
from sandberth.kube.shorthand import parse_labels, parse_tolerations
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image


@pytest.mark.parametrize("spec", [an_image(), a_template()])
def test_tolerations_reach_the_pod(spec):
    placement = {"tolerations": parse_tolerations(" example.com/gpu, dedicated=sandboxes:noschedule,")}

    assert base_pod_spec(a_sandbox(spec | {"placement": placement}).spec)["tolerations"] == [
        {"key": "example.com/gpu", "operator": "Exists"},
        {"key": "dedicated", "operator": "Equal", "value": "sandboxes", "effect": "NoSchedule"},
    ]


@pytest.mark.parametrize("text", ["=a", "a:Never", "a=b=c", "a b"])
def test_error_for_a_wrong_toleration_shows_the_form(text):
    with pytest.raises(ValueError, match="is not KEY"):
        parse_tolerations(text)


@given(st.text("a=:,/ !\né"))
def test_any_text_is_parsed_or_rejected(text):
    with suppress(ValueError):
        assert all(each["key"] for each in parse_tolerations(text))
    with suppress(ValueError):
        assert all(parse_labels(text))
