"""Tests memory samples beside shared memory and page cache. Under `make test-gvisor` the build runs under gVisor."""

import json

from sandberth.kube import names
from tests.kind.driver import IMAGE
from tests.kind.installation import report_now, report_of
from tests.kind.resources import a_templated_sandbox
from tests.long.gvisor.node import RUNTIME

MIB = 2**20
# Holds 50Mi, and writes and rereads a file of 300Mi, which makes its pages active.
PROGRAM = """
import signal, sys
signal.signal(15, lambda *_: sys.exit())
held = b"x" * (50 * 2**20)
with open("/data/file", "wb") as file:
    for _ in range(300):
        file.write(b"x" * 2**20)
for _ in range(2):
    with open("/data/file", "rb", buffering=0) as file:
        while file.read(2**20):
            pass
print("ready", flush=True)
signal.pause()
"""


def a_writer(name, node, volume, **pod_fields):
    container = {
        "name": "main",
        "image": IMAGE,
        "command": ["python3", "-c", PROGRAM],
        "resources": {"requests": {"cpu": "10m", "memory": "64Mi"}, "limits": {"memory": "1Gi"}},
        "volumeMounts": [{"name": "data", "mountPath": "/data"}],
    }
    pod = {
        "nodeSelector": {"kubernetes.io/hostname": node},
        "volumes": [{"name": "data", "emptyDir": volume}],
    }
    return a_templated_sandbox(name, container, fields=pod | pod_fields)


def test_sample_includes_shared_memory_but_no_page_cache(cluster, namespace):
    node = cluster.workers[-1]
    cluster.apply([a_writer("build", node, {"medium": "Memory"}, **RUNTIME), a_writer("reader", node, {})], namespace)

    def is_ready(name):
        return "ready" in cluster.kubectl("logs", name, "--namespace", namespace, check=False).stdout

    cluster.wait(lambda: is_ready("build") and is_ready("reader"), "both have read their file", 180, namespace)
    build, reader = (cluster.get("Pod", name, namespace)["metadata"] for name in ("build", "reader"))

    def kubelet_has_seen_the_files():
        summary = cluster.kubectl("get", "--raw", f"/api/v1/nodes/{node}/proxy/stats/summary").stdout
        used = {
            pod["podRef"]["uid"]: pod.get("memory", {}).get("workingSetBytes", 0) for pod in json.loads(summary)["pods"]
        }
        return all(used.get(pod["uid"], 0) > 250 * MIB for pod in (build, reader))

    def samples_are_right():
        report_now(cluster, node)
        samples = report_of(cluster, node).sandbox_memory
        build_mib, reader_mib = (samples.get(pod["labels"][names.ATTEMPT_LABEL], 0) / MIB for pod in (build, reader))
        return 350 < build_mib < 400 and 50 < reader_mib < 65

    # Otherwise a sample from before the reader had any page cache would pass.
    cluster.wait(kubelet_has_seen_the_files, "the working sets include the files", 90, namespace)
    cluster.wait(samples_are_right, "the build has about 350Mi, and the reader 50Mi", 60, namespace)
