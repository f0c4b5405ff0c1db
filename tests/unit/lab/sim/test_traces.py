from random import Random
from statistics import median

import pytest

from sandberth.lab.sim.traces import CPU_FIELD, MAX_FILE_MIB, generate_cpu_traces, generate_traces, read_traces


@pytest.mark.parametrize("seed", range(3))
def test_generated_traces_have_the_figures_of_the_study(seed):
    traces = generate_traces(Random(seed))

    seconds = list(map(len, traces))
    peaks = list(map(max, traces))
    assert (median(seconds), max(seconds)) == (pytest.approx(323, abs=2), 2544)
    assert sum(map(sum, traces)) / sum(seconds) == pytest.approx(208, rel=0.03)
    assert (median(peaks), max(peaks)) == (pytest.approx(273, abs=2), 1980)
    assert (sum(peak > 512 for peak in peaks), sum(peak > 1024 for peak in peaks)) == (8, 4)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "utf-16-be", "utf-32"])
def test_traces_are_read_in_any_unicode_encoding_with_crlf_and_other_fields(tmp_path, encoding):
    path = tmp_path / "traces.json"
    path.write_bytes('[\r\n{"name": "é", "mib": [1, 2.5]},\r\n{"mib": [0]}]\r\n'.encode(encoding))

    assert read_traces(path) == [[1, 2.5], [0]]


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        (b"", "is not JSON"),
        (b'[{"mib": [1,]}]', "line 1 column"),
        (b'[{"name": "\xe9"}]', "save it as UTF-8"),
        (b"[]", "one or more runs"),
        (b'{"mib": [1]}', "one or more runs"),
        (b"[[1]]", 'run 1: "mib" must be'),
        (b'[{"mib": [1]}, {"mib": []}]', 'run 2: "mib" must be'),
        *((b'[{"mib": [1, %s]}]' % bad, "run 1, reading 2") for bad in (b"-1", b'"2"', b"null", b"true", b"NaN")),
        pytest.param(b"[" * 100_000, "is not JSON", id="nested"),
    ],
)
def test_invalid_traces_are_rejected_with_the_cause(tmp_path, content, cause):
    path = tmp_path / "traces.json"
    path.write_bytes(content)

    with pytest.raises(ValueError, match=cause):
        read_traces(path)


def test_traces_file_above_the_size_limit_is_rejected(tmp_path):
    path = tmp_path / "traces.json"
    path.write_bytes(b'[{"mib": [1]}]'.ljust(MAX_FILE_MIB * 2**20 + 1))

    with pytest.raises(ValueError, match="larger than 16 MiB"):
        read_traces(path)


def test_generated_cpu_traces_have_the_figures_of_the_study():
    traces = [trace for seed in range(5) for trace in generate_cpu_traces(Random(seed))]

    samples = [cores for trace in traces for cores in trace]
    in_bursts = sum(cores for cores in samples if cores > 0.5)
    assert len(samples) / len(traces) == pytest.approx(424, rel=0.03)
    assert sum(samples) / len(samples) == pytest.approx(0.07, abs=0.01)
    assert in_bursts / sum(samples) == pytest.approx(0.52, abs=0.12)


@pytest.mark.parametrize(
    ("content", "cause"),
    [
        ("0.5,1", 'is not JSON like .*"cores"'),
        ('[{"mib": [1]}]', 'run 1: "cores" must be'),
        ('[{"cores": [1, 500]}]', "reading 2: 500 is not a number of cores"),
    ],
)
def test_invalid_cpu_traces_are_rejected_with_the_cause(tmp_path, content, cause):
    path = tmp_path / "traces.json"
    path.write_text(content)

    with pytest.raises(ValueError, match=cause):
        read_traces(path, CPU_FIELD)
