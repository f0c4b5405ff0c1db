"""Measures the kubelet reporter's memory and CPU: `python -m tests.long.bench.reporter_cost --pods 100`.

It runs the real command over TLS against a fake kubelet and API server, with pods of realistic size. A short interval
keeps the run brief. CPU covers only the reporter's process; millicores assume one report every 20 s.
"""

import argparse
import json
import os
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import Any

from tests.support.certificates import Pair, self_signed
from tests.support.http_fake import HttpFake, Reply, Request, http_fake
from tests.support.kubelet_documents import a_pod_document, a_pod_list, a_summary, recorded_metrics

INTERVAL_SECONDS = 20.0
CAPACITY = "/apis/sandberth.dev/v1alpha1/nodecapacities/node-1"
WARM_UP = 5  # The first WARM_UP reports of the reporter are left out of the measurement.


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--pods", type=int, default=100)
    parser.add_argument("--reports", type=int, default=60)
    parser.add_argument("--interval", default="200ms")
    options = parser.parse_args()
    print(json.dumps(measure(options.pods, options.reports, options.interval)))


def measure(pods: int, reports: int, interval: str = "200ms") -> dict[str, float]:
    """Return memory in MiB, CPU milliseconds per report, and millicores at one report every 20 s."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        pair = self_signed(folder, "node-1", "127.0.0.1")
        with http_fake(pair) as kubelet, http_fake(pair) as api:
            list_bytes = kubelet_of(kubelet, pods)
            writes = api_of(api)
            command = [sys.executable, "-m", "sandberth", *arguments(pair, kubelet), "--interval", interval]
            environment = pod_environment(folder, pair, api)
            with subprocess.Popen(command, env=environment, stderr=subprocess.DEVNULL) as process:
                try:
                    start_seconds = _cpu_seconds(process.pid, api, WARM_UP)
                    end_seconds = _cpu_seconds(process.pid, api, WARM_UP + reports)
                    status = Path(f"/proc/{process.pid}/status").read_text()
                finally:
                    process.terminate()
    cpu_ms = (end_seconds - start_seconds) * 1000 / reports
    fields = dict(line.split(":", 1) for line in status.splitlines())
    return {
        "pods": pods,
        "list_kib": round(list_bytes / 1024),
        "reports": len(writes),
        "rss_mib": round(int(fields["VmRSS"].split()[0]) / 1024, 1),
        "peak_rss_mib": round(int(fields["VmHWM"].split()[0]) / 1024, 1),
        "cpu_ms_per_report": round(cpu_ms, 2),
        "millicores": round(cpu_ms / INTERVAL_SECONDS, 2),
    }


def kubelet_of(fake: HttpFake, pods: int) -> int:
    """Make the fake kubelet serve `pods` Sandbox Pods. Return the size of the Pod list in bytes."""
    documents = [a_pod_document(f"pod-{number}", sandbox_uid=f"{number:036}") for number in range(pods)]
    content = json.dumps(a_pod_list(*documents)).encode()
    fake.answers["/pods"] = Reply(content, chunked=True)
    fake.answers["/stats/summary"] = Reply(json.dumps(a_summary(pods=pods)).encode(), chunked=True)
    fake.answers["/metrics/cadvisor"] = Reply(recorded_metrics(pods), chunked=True)
    return len(content)


def api_of(fake: HttpFake) -> list[Any]:
    """Make the fake serve one NodeCapacity as an API server. Return the list that collects its patches."""
    writes: list[Any] = []
    owner = {"apiVersion": "v1", "kind": "Node", "name": "node-1", "uid": "node-uid"}
    metadata = {"name": "node-1", "uid": "capacity-uid", "resourceVersion": "1", "ownerReferences": [owner]}

    def patched(request: Request) -> Reply:
        writes.append(request.body)
        return Reply(request.body)

    fake.answers[CAPACITY] = Reply({"metadata": metadata})
    fake.answers[f"{CAPACITY}/status"] = patched
    return writes


def pod_environment(folder: Path, pair: Pair, api: HttpFake) -> dict[str, str]:
    """Return an environment in which the reporter finds the fake API server as in a Pod, by its service account."""
    (folder / "token").write_text("a-token")
    (folder / "ca.crt").write_bytes(pair.certificate.read_bytes())
    (folder / "sitecustomize.py").write_text(
        "import pathlib\nfrom sandberth.kube.api import kubeconfig\n"
        "kubeconfig.SERVICE_ACCOUNT = pathlib.Path(__file__).parent\n"
    )
    return os.environ | {
        "PYTHONPATH": os.pathsep.join(filter(None, [str(folder), os.environ.get("PYTHONPATH")])),
        "KUBECONFIG": str(folder / "none"),
        "KUBERNETES_SERVICE_HOST": "127.0.0.1",
        "KUBERNETES_SERVICE_PORT": str(api.port),
    }


def arguments(pair: Pair, kubelet: HttpFake) -> list[str]:
    """Return the command-line arguments that point the reporter at the fake kubelet."""
    return [
        *("reporter", "--source", "kubelet", "--node-name", "node-1"),
        *("--kubelet-address", "127.0.0.1", "--kubelet-port", str(kubelet.port)),
        *("--kubelet-ca", str(pair.certificate), "--kubelet-server-name", "node-1"),
        *("--metrics-host", "127.0.0.1", "--metrics-port", "0"),
    ]


def _cpu_seconds(pid: int, api: HttpFake, writes: int) -> float:
    """Wait until the API server has received `writes` reports, and return the CPU time of the process."""
    api.until_asked(f"{CAPACITY}/status", writes, 120)
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


if __name__ == "__main__":
    main()
