"""Fuzzes the parser of /metrics/cadvisor, and compares it with Prometheus' own."""

from hypothesis import given
from hypothesis import strategies as st
from prometheus_client.parser import text_string_to_metric_families

from sandberth.reporter.cadvisor import read_shared_memory, wanted_lines
from tests.support.kubelet_documents import a_pod_uid, memory_metrics

FRAGMENTS = [b"\n", b"{", b"} ", b'"', b",", b"/", b" ", b'id="', b"\\", b"\xff", b"e+999", b"nan", b"-", b"pod"]
amounts = st.integers(0, 2**45)
cgroups = st.lists(st.fixed_dictionaries({"shared": amounts, "active": amounts, "inactive": amounts}), max_size=4)
places = st.floats(0, 1)


def response_for(pods):
    return b"".join(memory_metrics(f"/kubepods/pod{a_pod_uid(number)}", **pod) for number, pod in enumerate(pods))


def split(content, cuts):
    ends = sorted(int(cut * len(content)) for cut in cuts)
    return [content[start:end] for start, end in zip([0, *ends], [*ends, len(content)], strict=True)]


@given(cgroups, st.lists(places))
def test_figures_are_those_of_prometheus_parser_however_the_response_is_split(pods, cuts):
    content = response_for(pods)
    expected = {}
    for family in text_string_to_metric_families(content.decode()):
        for sample in family.samples:
            uid = sample.labels["id"].removeprefix("/kubepods/pod")
            sign = 1 if sample.name == "container_memory_cache" else -1
            expected[uid] = expected.get(uid, 0) + sign * sample.value

    assert read_shared_memory(wanted_lines(split(content, cuts))) == expected


@given(
    cgroups, st.lists(st.tuples(places, st.integers(0, 8), st.sampled_from(FRAGMENTS) | st.binary())), st.lists(places)
)
def test_damaged_response_raises_nothing_and_filtering_changes_no_figure(pods, edits, cuts):
    content = response_for(pods)
    for place, removed, inserted in edits:
        start = int(place * len(content))
        content = content[:start] + inserted + content[start + removed :]

    figures = read_shared_memory(content)

    assert read_shared_memory(wanted_lines(split(content, cuts))) == figures
    assert all(0 <= amount < 2**63 for amount in figures.values())
