import json
from typing import Any

import msgspec
import pytest

from sandberth.lab.burst.decoding import decode_object, decode_pod
from sandberth.lab.burst.recorder import SeenObject, SeenPod

METADATA: dict[str, Any] = {"uid": "u", "name": "n", "namespace": "here", "resourceVersion": "7", "managedFields": [{}]}


def a_pod(spec: dict[str, Any], status: dict[str, Any] | None = None, **metadata: Any) -> bytes:
    return json.dumps({"metadata": METADATA | metadata, "spec": spec, "status": status or {}}).encode()


def test_bench_reads_node_name_readiness_and_total_cpu_request_from_a_pod_manifest() -> None:
    status = {"phase": "Running", "conditions": [{"type": "Ready", "status": "True"}]}
    containers = [{"resources": {"requests": {"cpu": "100m"}}}, {"resources": {"requests": {"cpu": 1}}}, {}]

    seen = decode_pod(a_pod({"nodeName": "node-1", "containers": containers}, status, ownerReferences=[{"uid": "o"}]))

    assert seen == SeenPod("u", "here", "n", 7, ("o",), "node-1", running=True, ready=True, millicores=1100)


def test_decode_pod_prefers_the_nominal_cpu_annotation_to_container_requests() -> None:
    containers = [{"resources": {"requests": {"cpu": "25m"}}}]
    annotations = {"sandberth.dev/nominal-cpu": "100m"}

    assert decode_pod(a_pod({"containers": containers}, annotations=annotations)).millicores == 100


def test_decode_pod_prefers_pod_level_requests_to_container_requests() -> None:
    spec = {"resources": {"requests": {"cpu": "3"}}, "containers": [{"resources": {"requests": {"cpu": "1"}}}]}

    assert decode_pod(a_pod(spec)).millicores == 3000


def test_bench_decodes_the_json_of_a_kubernetes_object_into_its_identity_and_status() -> None:
    seen = decode_object(json.dumps({"metadata": METADATA, "spec": {}, "status": {"phase": "X"}}).encode())

    assert seen == SeenObject("u", "here", "n", 7, {"phase": "X"})


def test_bench_refuses_to_decode_an_object_with_empty_metadata() -> None:
    with pytest.raises(msgspec.ValidationError):
        decode_object(b'{"metadata": {}}')
