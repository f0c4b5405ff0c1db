"""Tests reading Pod requests and node usage from the kubelet, and rejecting malformed responses."""

import json
from collections.abc import Iterator
from typing import Any

import pytest

from sandberth.core.resources import Resources
from sandberth.kube import names
from sandberth.kube.api.kubeconfig import StaticToken
from sandberth.reporter.connection import Connection
from sandberth.reporter.kubelet import Kubelet, KubeletError, kubelet_access, read_pods, read_running, read_usage
from sandberth.reporter.settings import KubeletSettings
from sandberth.reporter.snapshot import take_snapshot
from tests.support.certificates import Pair, self_signed
from tests.support.http_fake import HttpFake, Reply, http_fake
from tests.support.kubelet_documents import Document, a_pod_document, a_pod_list, a_summary

MIB = 2**20


def encoded(document: Any) -> bytes:
    return json.dumps(document).encode()


def requested(*pods: Document) -> tuple[int, int, int]:
    """Return the total millicores, MiB and Pod count that the reporter computes for these Pods."""
    snapshot = take_snapshot(read_pods(encoded(a_pod_list(*pods))).pods)
    return snapshot.requested.cpu_millicores, snapshot.requested.memory_bytes // MIB, snapshot.pods


def a_container(cpu: str, memory: str, **more: Any) -> Document:
    return {"name": f"c-{cpu}-{memory}", "resources": {"requests": {"cpu": cpu, "memory": memory}}, **more}


STATIC = {"kubernetes.io/config.source": "file", "kubernetes.io/config.hash": "uid-static"}
MIRROR = {"kubernetes.io/config.source": "api", "kubernetes.io/config.mirror": "uid-static"}
REJECTED = {"reason": "OutOfcpu", "message": "Pod was rejected", "containerStatuses": []}

TABLE: dict[str, tuple[list[Document], tuple[int, int, int]]] = {
    "nothing": ([], (0, 0, 0)),
    "one pod": ([a_pod_document("a", cpu="250m", memory="64Mi")], (250, 64, 1)),
    "containers together": (
        [
            a_pod_document(
                "a", spec={"containers": [a_container("100m", "10Mi"), a_container("200m", "20Mi")]}, status={}
            )
        ],
        (300, 30, 1),
    ),
    "a large init container": (
        [
            a_pod_document(
                "a", spec={"containers": [a_container("1", "10Mi")], "initContainers": [a_container("3", "5Mi")]}
            )
        ],
        (3000, 10, 1),
    ),
    "a sidecar runs beside the others": (
        [
            a_pod_document(
                "a",
                spec={
                    "containers": [a_container("1", "10Mi")],
                    "initContainers": [
                        a_container("500m", "100Mi", restartPolicy="Always"),
                        a_container("1200m", "1Mi"),
                    ],
                },
            )
        ],
        (1700, 110, 1),
    ),
    "overhead": (
        [
            a_pod_document(
                "a", spec={"containers": [a_container("1", "10Mi")], "overhead": {"cpu": "250m", "memory": "120Mi"}}
            )
        ],
        (1250, 130, 1),
    ),
    "a limit stands for the request": (
        [a_pod_document("a", spec={"containers": [{"name": "c", "resources": {"limits": {"cpu": "2"}}}]})],
        (2000, 0, 1),
    ),
    "best effort": ([a_pod_document("a", spec={"containers": [{"name": "c", "resources": {}}]})], (0, 0, 1)),
    "a static pod": ([a_pod_document("static", cpu="100m", annotations=STATIC)], (100, 16, 1)),
    "a static pod and its mirror": (
        [
            a_pod_document("static", cpu="100m", annotations=STATIC),
            a_pod_document("static", cpu="100m", annotations=MIRROR),
        ],
        (100, 16, 1),
    ),
    "a mirror whose static pod is not listed": (
        [a_pod_document("static", cpu="100m", annotations=MIRROR)],
        (100, 16, 1),
    ),
    "succeeded": ([a_pod_document("a", phase="Succeeded"), a_pod_document("b")], (250, 16, 1)),
    "failed": ([a_pod_document("a", phase="Failed")], (0, 0, 0)),
    "rejected": ([a_pod_document("a", phase="Failed", status=REJECTED), a_pod_document("b")], (250, 16, 1)),
    "pending": ([a_pod_document("a", phase="Pending", status={"containerStatuses": []})], (250, 16, 1)),
    "of an unknown phase": ([a_pod_document("a", phase="Unknown")], (250, 16, 1)),
    "growing in place": (
        [a_pod_document("a", cpu="1", spec={"containers": [a_container("3", "16Mi") | {"name": "main"}]})],
        (3000, 16, 1),
    ),
    "shrinking in place": (
        [a_pod_document("a", cpu="3", spec={"containers": [a_container("1", "16Mi") | {"name": "main"}]})],
        (3000, 16, 1),
    ),
}


@pytest.mark.parametrize("case", TABLE)
def test_reporter_sums_pod_requests_like_the_kubelet(case: str) -> None:
    pods, expected = TABLE[case]

    assert requested(*pods) == expected


def test_static_pod_without_resource_version_or_creation_time_is_counted() -> None:
    pod = a_pod_document("static", annotations=STATIC)
    del pod["metadata"]["resourceVersion"]
    pod["metadata"]["creationTimestamp"] = None

    assert requested(pod) == (250, 16, 1)


def test_node_report_lists_each_sandbox_with_its_size_and_the_id_of_its_placement_attempt() -> None:
    pods = [a_pod_document("box", sandbox_uid="box-uid", nominal=("2", "1Gi")), a_pod_document("other")]

    snapshot = take_snapshot(read_pods(encoded(a_pod_list(*pods))).pods)

    assert snapshot.sandboxes == (f"box-uid.1 2000 {2**30}",)
    assert snapshot.allocated == Resources(2250, 2**30 + 16 * MIB)


@pytest.mark.parametrize(
    ("content", "text"),
    [
        (b"", "not a list of pods"),
        (b"<html>", "not a list of pods"),
        (b'{"kind": "PodList", "items": [{]}', "not a list of pods"),
        (b'{"items": []}', "not a list of pods"),
        (b'{"kind": "Status", "code": 500}', "but 'Status'"),
    ],
)
def test_malformed_kubelet_pod_list_is_an_error_and_not_an_empty_node(content: bytes, text: str) -> None:
    with pytest.raises(KubeletError, match=text):
        read_pods(content)


def test_reporter_records_an_error_for_an_unparsable_pod_and_still_counts_the_other_pods() -> None:
    odd = a_pod_document("odd", cpu="plenty")
    none = {"metadata": {"name": "none"}}

    found = read_pods(encoded(a_pod_list(odd, a_pod_document("a"), none)))

    assert [pod.name for pod in found.pods] == ["a"]
    assert len(found.unreadable) == 2
    assert "'plenty' is not a quantity" in found.unreadable[0]


def test_reporter_rejects_a_kubelet_pod_list_that_lacks_the_reporters_own_pod() -> None:
    content = encoded(a_pod_list(a_pod_document("static", annotations=STATIC)))

    with pytest.raises(KubeletError, match="has not loaded its pods yet") as caught:
        read_pods(content, "uid-reporter")

    assert caught.value.cause == "starting"
    assert len(read_pods(content, "uid-static").pods) == 1


# --- Running Pods and node usage ---


def test_reporter_ignores_pods_without_containers_in_the_kubelets_list_of_running_pods() -> None:
    pods = {"kind": "PodList", "items": [{"metadata": {"uid": "a"}, "spec": {"containers": [{"name": "main"}]}}]}
    pods["items"].append({"metadata": {"uid": "b"}, "spec": {"containers": None}})

    assert read_running(json.dumps(pods).encode()) == {"a"}
    with pytest.raises(KubeletError, match="not a list of pods"):
        read_running(b"404 page not found")


def test_node_usage_comes_from_the_kubelet_summary_with_cpu_rounded_up() -> None:
    assert read_usage(encoded(a_summary(1_000_000_001, 12_345, pods=3))).node == Resources(1001, 12_345)


@pytest.mark.parametrize(
    "document", [a_summary(None), a_summary(1, None), {"node": {}}, {"node": {"cpu": None, "memory": None}}]
)
def test_node_usage_is_unknown_if_the_kubelet_has_no_sample_yet(document: Document) -> None:
    assert read_usage(encoded(document)) is None


@pytest.mark.parametrize("content", [b"", b"{}", b'{"node": {"cpu": {"usageNanoCores": "x"}}}'])
def test_malformed_kubelet_summary_is_an_error(content: bytes) -> None:
    with pytest.raises(KubeletError, match="not a summary"):
        read_usage(content)


# --- Requests to the kubelet over TLS ---


@pytest.fixture(scope="module")
def pair(tmp_path_factory: pytest.TempPathFactory) -> Pair:
    return self_signed(tmp_path_factory.mktemp("pki"), "node-1")


@pytest.fixture
def server(pair: Pair) -> Iterator[HttpFake]:
    with http_fake(pair) as fake:
        fake.answers["/pods"] = Reply(a_pod_list(a_pod_document("a")), chunked=True)
        fake.answers["/stats/summary"] = Reply(a_summary(pods=1))
        yield fake


def a_kubelet(server: HttpFake, authority: str = "", *, insecure: bool = False) -> Kubelet:
    settings = KubeletSettings(
        node_name="node-1",
        address="127.0.0.1",
        port=server.port,
        authority=authority,
        server_name="node-1",
        insecure_tls=insecure,
    )
    return Kubelet(Connection(kubelet_access(settings, StaticToken("secret")), 10))


async def test_reporter_can_use_the_kubelet_certificate_as_its_certificate_authority(
    server: HttpFake, pair: Pair
) -> None:
    kubelet = a_kubelet(server, str(pair.certificate))

    usage = await kubelet.usage()
    pods = await kubelet.pods()

    assert usage is not None
    assert [pod.name for pod in pods.pods] == ["a"]
    assert [request.path for request in server.seen] == ["/stats/summary?only_cpu_and_memory=true", "/pods"]
    assert {request.headers["Authorization"] for request in server.seen} == {"Bearer secret"}
    assert server.connections == 1


async def test_no_token_is_sent_to_a_kubelet_whose_certificate_fails_verification(
    server: HttpFake, tmp_path_factory: pytest.TempPathFactory
) -> None:
    stranger = self_signed(tmp_path_factory.mktemp("stranger"), "node-1")

    with pytest.raises(KubeletError, match=r"its certificate does not verify: .*--kubelet-ca") as caught:
        await a_kubelet(server, str(stranger.certificate)).pods()

    assert caught.value.cause == "certificate"
    assert server.seen == []


async def test_insecure_kubelet_tls_skips_verification_and_logs_a_warning(
    server: HttpFake, caplog: pytest.LogCaptureFixture
) -> None:
    pods = await a_kubelet(server, insecure=True).pods()

    assert len(pods.pods) == 1
    assert "The kubelet's certificate is not verified" in caplog.text


def test_missing_kubelet_ca_file_error_names_the_path(server: HttpFake) -> None:
    with pytest.raises(KubeletError, match=r"the authority /nowhere/ca\.crt cannot be used"):
        a_kubelet(server, "/nowhere/ca.crt")


@pytest.mark.parametrize(
    ("status", "text"),
    [
        (401, "401, it does not accept the token"),
        (403, r"403, this service account lacks permission to get nodes/pods .*Forbidden"),
        (500, "500 without a reason: Forbidden"),
    ],
)
async def test_error_message_explains_the_http_status_code_that_the_kubelet_returned(
    server: HttpFake, pair: Pair, status: int, text: str
) -> None:
    server.answers["/pods"] = Reply(b"Forbidden (user=reporter)", status)

    with pytest.raises(KubeletError, match=text):
        await a_kubelet(server, str(pair.certificate)).pods()


@pytest.mark.parametrize(("status", "is_transient"), [(500, True), (403, False), (404, False)])
async def test_only_a_server_error_of_the_summary_is_transient(server, pair, status, is_transient):
    server.answers["/stats/summary"] = Reply(b"failed to list pod stats", status)

    with pytest.raises(KubeletError) as caught:
        await a_kubelet(server, str(pair.certificate)).usage()

    assert caught.value.is_transient == is_transient


async def test_ipv6_kubelet_address_is_put_in_brackets() -> None:
    settings = KubeletSettings(node_name="node-1", address="fd00::7", insecure_tls=True)

    assert kubelet_access(settings, StaticToken()).server == "https://[fd00::7]:10250"


@pytest.mark.parametrize(("total", "available", "used"), [(4000, 3400, 600), (4000, 500, 2700), (64, 30, 2700)])
def test_memory_use_leaves_out_page_cache_and_the_system(total, available, used):
    pods = {"name": "pods", "memory": {"workingSetBytes": 2700 * 1024}}
    node = {"cpu": {"usageNanoCores": 1}, "memory": {"workingSetBytes": 3600 * 1024}, "systemContainers": [pods]}
    meminfo = f"MemTotal:  {total} kB\nMemFree:  1 kB\nMemAvailable:  {available} kB\n"

    assert read_usage(json.dumps({"node": node}).encode(), meminfo).node.memory_bytes == used * 1024


@pytest.mark.parametrize(("huge_pages", "used"), [(0, 2600), (2000, 600), (9000, 2600)], ids=["none", "some", "lxcfs"])
def test_memory_usage_leaves_out_huge_pages(huge_pages, used):
    meminfo = f"MemTotal:  6000 kB\nMemAvailable:  3400 kB\nHugetlb:  {huge_pages} kB\n"
    summary = a_summary()
    summary["node"]["systemContainers"] = [{"name": "pods", "memory": {"workingSetBytes": 2700 * 1024}}]

    assert read_usage(encoded(summary), meminfo).node.memory_bytes == used * 1024


def test_memory_usage_leaves_out_page_cache_also_without_the_cgroup_of_all_pods():
    summary = a_summary(working_set_bytes=3600 * 1024)

    assert read_usage(encoded(summary), "MemTotal: 4000 kB\nMemAvailable: 3400 kB").node.memory_bytes == 600 * 1024


@pytest.mark.parametrize(("of_pod", "of_node", "kib"), [(50, 300, 150), (400, 300, 400), (5000, 5000, 900)])
def test_shared_memory_of_a_pod_counts_up_to_that_of_the_node_and_its_working_set(of_pod, of_node, kib):
    summary = a_summary(pods=1)
    summary["pods"][0]["memory"] = {"workingSetBytes": 900 * 1024, "rssBytes": 100 * 1024}

    usage = read_usage(encoded(summary), f"Shmem: {of_node} kB", {"uid-pod-0": of_pod * 1024})

    assert usage.pod_memory == {"uid-pod-0": kib * 1024}


@pytest.mark.parametrize(
    ("meminfo", "kib"), [("Shmem: 0 kB", 100), ("Shmem: 300 kB", 400), ("Shmem: 5000 kB", 900), ("", 900)]
)
def test_memory_of_a_pod_includes_tmpfs_but_not_page_cache(meminfo, kib):
    summary = a_summary(pods=1)
    summary["pods"][0]["memory"] = {"workingSetBytes": 900 * 1024, "rssBytes": 100 * 1024}

    assert read_usage(encoded(summary), meminfo).pod_memory == {"uid-pod-0": kib * 1024}


@pytest.mark.parametrize("memory", [None, {}, {"workingSetBytes": 0}, {"workingSetBytes": -1}])
def test_pod_without_a_memory_sample_is_left_out(memory):
    summary = a_summary(pods=1)
    summary["pods"][0]["memory"] = memory

    assert read_usage(encoded(summary)).pod_memory == {}


@pytest.mark.parametrize(
    ("nanocores", "sampled_at", "kubelet_start", "millicores"),
    [
        pytest.param(250_000_001, "08:00:05Z", "07:00:00Z", 251, id="busy"),
        pytest.param(0, "08:01:00Z", "07:00:00Z", 0, id="asleep"),
        pytest.param(None, "08:01:00Z", "07:00:00Z", None, id="no rate"),
        pytest.param(0, "08:00:01Z", "07:00:00Z", None, id="new Pod"),
        pytest.param(0, "09:00:01Z", "09:00:00Z", None, id="restarted kubelet"),
        pytest.param(0, "noon", "07:00:00Z", None, id="invalid time"),
        pytest.param(0, "08:01:00", "07:00:00Z", None, id="no time zone"),
        pytest.param(10**30, "08:01:00Z", "07:00:00Z", 2**63 - 1, id="too large for the CRD"),
    ],
)
def test_pod_has_a_cpu_figure_only_once_the_kubelet_has_a_rate(nanocores, sampled_at, kubelet_start, millicores):
    summary = a_summary(pods=1)
    summary["node"]["systemContainers"] = [{"name": "kubelet", "startTime": f"2026-11-30T{kubelet_start}"}]
    summary["pods"][0]["cpu"] = {"time": f"2026-11-30T{sampled_at}", "usageNanoCores": nanocores}

    assert read_usage(encoded(summary)).pod_cpu.get("uid-pod-0") == millicores


@pytest.mark.parametrize(("of_pods", "expected"), [(700_000_000, 300), (1_100_000_000, 0), (None, None)])
def test_system_cpu_is_what_the_node_uses_beyond_its_pods(of_pods, expected):
    summary = a_summary(1_000_000_000)
    summary["node"]["systemContainers"] = [{"name": "pods", "cpu": {"usageNanoCores": of_pods}}]

    assert read_usage(json.dumps(summary).encode()).system_cpu == expected


@pytest.mark.parametrize(("is_claimed", "expected"), [(True, "box.1"), (False, None)])
def test_claimed_pod_has_the_attempt_of_its_sandbox_although_the_kubelet_still_names_its_pool(is_claimed, expected):
    pod = a_pod_document("warm", sandbox_uid="box")
    metadata = pod["metadata"]
    metadata["ownerReferences"][0] |= {"kind": names.SANDBOXPOOL_KIND, "uid": "pool"}
    if is_claimed:
        metadata["annotations"][names.CLAIMED_ANNOTATION] = metadata["uid"]

    (facts,) = read_pods(json.dumps(a_pod_list(pod)).encode()).pods

    assert facts.attempt_id == expected
