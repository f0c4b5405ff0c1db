"""Tests reading each Pod's shared memory from the text of /metrics/cadvisor."""

import tracemalloc

import pytest

from sandberth.reporter.cadvisor import read_shared_memory, wanted_lines
from tests.support.kubelet_documents import RECORDED_METRICS, RECORDED_PODS, memory_metrics, recorded_metrics

MIB = 2**20
UID = "0a1b2c3d-0000-4000-8000-00000000abcd"
SYSTEMD_UID = UID.replace("-", "_")
HASH = "48a8ddebe70f760f46401709fe90a65d"
POD = f"/kubepods/burstable/pod{UID}"
SLICE = f"/kubepods.slice/kubepods-burstable.slice/kubepods-burstable-pod{SYSTEMD_UID}.slice"


def in_pieces(content, size=2**16):
    return (content[start : start + size] for start in range(0, len(content), size))


def test_real_response_gives_the_shared_memory_that_the_kernel_showed():
    figures = read_shared_memory(wanted_lines(in_pieces(RECORDED_METRICS.read_bytes())))

    mebibytes = {name: figures[uid] / MIB for name, uid in RECORDED_PODS.items()}
    in_memory_stat = {"gvisor": 204.9, "reader": 0, "tmpfs": 100}  # The last two also had 292 and 99 of page cache.
    assert mebibytes == pytest.approx(in_memory_stat, abs=1)
    assert len(figures) == len(RECORDED_PODS)


@pytest.mark.parametrize(
    ("cgroup", "uid"),
    [
        pytest.param(POD, UID, id="cgroupfs"),
        pytest.param(f"/kubepods/pod{UID}", UID, id="Guaranteed"),
        pytest.param(SLICE, UID, id="systemd"),
        pytest.param(f"/kubelet.slice/kubelet-kubepods.slice/kubelet-kubepods-pod{SYSTEMD_UID}.slice", UID, id="kind"),
        pytest.param(f"/kubepods/pod{HASH}", HASH, id="static Pod"),
        pytest.param("/kubepods/burstable", None, id="all Pods of a class"),
        pytest.param(f"{POD}/{HASH * 2}", None, id="container"),
        pytest.param(f"{SLICE}/cri-containerd-{HASH * 2}.scope", None, id="container under systemd"),
        pytest.param(f"{POD}/{HASH * 2}/kubepods/pod{HASH}", None, id="cluster in a Pod"),
        pytest.param(f"{SLICE}/a.scope{SLICE}", None, id="cluster in a Pod under systemd"),
    ],
)
def test_only_the_cgroup_of_a_pod_itself_counts(cgroup, uid):
    figures = read_shared_memory(memory_metrics(cgroup, shared=700, active=200, inactive=50))

    assert figures == ({uid: 700} if uid else {})


def test_counters_that_disagree_give_no_negative_figure():
    assert read_shared_memory(memory_metrics(POD, shared=-4096, active=8192)) == {UID: 0}


@pytest.mark.parametrize("amount", [b"NaN", b"+Inf", b"-1", b"1e99", b"much"])
def test_pod_with_an_unusable_figure_is_left_out(amount):
    content = memory_metrics(POD, shared=700, active=200).replace(b" 200 ", b" %b " % amount)

    assert read_shared_memory(content) == {}


def test_response_that_is_cut_anywhere_gives_no_figure():
    content = memory_metrics(POD, shared=700, inactive=1234)

    for end in range(len(content)):
        assert read_shared_memory(content[:end]) == {}
        assert read_shared_memory(wanted_lines([content[:end]])) == {}


def test_text_in_a_label_is_not_taken_for_a_line():
    inside_labels = memory_metrics(POD, shared=700).replace(b"container_memory", b'other{name="container_memory')

    assert read_shared_memory(wanted_lines([inside_labels])) == {}


@pytest.mark.parametrize("filler", [b"x", b"x\n"], ids=["one endless line", "other lines"])
def test_what_is_not_wanted_is_not_held(filler):
    piece = filler * 2**15
    pieces = [*[piece] * 200, b"\n", memory_metrics(POD, shared=700)]

    tracemalloc.start()
    kept = wanted_lines(pieces)
    _, peak_bytes = tracemalloc.get_traced_memory()
    tracemalloc.stop()

    assert read_shared_memory(kept) == {UID: 700}
    assert peak_bytes < MIB


def test_little_is_kept_of_a_real_response():
    content = recorded_metrics(pods=10)

    assert len(wanted_lines(in_pieces(content))) < len(content) / 10
