"""Kubelet responses of realistic size and detail: the Pod list, the stats summary and cAdvisor's metrics."""

from pathlib import Path
from typing import Any
from uuid import UUID

Document = dict[str, Any]
# The response of a kubelet 1.34 on kind, with cgroup v1, without its other Pods and the lines on its machine.
RECORDED_METRICS = Path(__file__).with_name("cadvisor-metrics.txt")
RECORDED_PODS = {
    "gvisor": "b2d59737-2f2f-4ccd-a7ac-ec4a91dd9f7e",
    "reader": "86164264-3c99-4118-b8d6-705f5f144e65",
    "tmpfs": "5e33074b-215a-4bac-81e8-7cf5133f9c6a",
}


def a_pod_document(
    name: str,
    *,
    cpu: str = "250m",
    memory: str = "16Mi",
    sandbox_uid: str = "",
    nominal: tuple[str, str] = ("1", "16Mi"),
    phase: str = "Running",
    spec: Document | None = None,
    annotations: dict[str, str] | None = None,
    status: Document | None = None,
) -> Document:
    """Return a running Pod of about 6 KB. With `sandbox_uid`, it is the first Pod of that Sandbox."""
    amounts = {"cpu": cpu, "memory": memory}
    limits = {"cpu": nominal[0], "memory": nominal[1]} if sandbox_uid else amounts
    metadata: Document = {
        "name": name,
        "namespace": "team",
        "uid": f"uid-{name}",
        "resourceVersion": "4711",
        "creationTimestamp": "2026-11-30T08:00:00Z",
        "labels": {"app.kubernetes.io/name": name, "app.kubernetes.io/part-of": "something"},
        "annotations": {"kubernetes.io/config.seen": "2026-11-30T08:00:00.1Z", "kubernetes.io/config.source": "api"}
        | (annotations or {}),
        "managedFields": [
            {
                "manager": manager,
                "operation": "Update",
                "apiVersion": "v1",
                "fieldsType": "FieldsV1",
                "fieldsV1": {f"f:field-{number}": {"f:of": {}, "f:the": {}, "f:object": {}} for number in range(30)},
            }
            for manager in ("sandberth", "kubelet")
        ],
    }
    if sandbox_uid:
        owner = {"apiVersion": "sandberth.dev/v1alpha1", "kind": "Sandbox", "name": name, "uid": sandbox_uid}
        metadata["labels"]["sandberth.dev/attempt"] = f"{sandbox_uid}.1"
        metadata["annotations"] |= {
            "sandberth.dev/nominal-cpu": nominal[0],
            "sandberth.dev/nominal-memory": nominal[1],
        }
        metadata["ownerReferences"] = [{**owner, "controller": True}]
    container = {
        "name": "main",
        "image": "docker.io/library/python:3.12-slim",
        "command": ["sleep", "3600"],
        "env": [{"name": f"VARIABLE_{number}", "value": "x" * 40} for number in range(10)],
        "resources": {"requests": amounts, "limits": limits},
        "terminationMessagePath": "/dev/termination-log",
        "imagePullPolicy": "IfNotPresent",
        "securityContext": {"allowPrivilegeEscalation": False, "capabilities": {"drop": ["ALL"]}},
    }
    container_status = {
        "name": "main",
        "state": {"running": {"startedAt": "2026-11-30T08:00:01Z"}},
        "ready": True,
        "restartCount": 0,
        "image": "docker.io/library/python:3.12-slim",
        "imageID": "sha256:" + "0" * 64,
        "containerID": "containerd://" + "1" * 64,
        "started": True,
        "allocatedResources": amounts,
        "resources": {"requests": amounts, "limits": limits},
    }
    conditions = ("PodReadyToStartContainers", "Initialized", "Ready", "ContainersReady", "PodScheduled")
    return {
        "metadata": metadata,
        "spec": {
            "nodeName": "node-1",
            "restartPolicy": "Never",
            "serviceAccountName": "default",
            "containers": [container],
            "tolerations": [
                {"key": "node.kubernetes.io/not-ready", "operator": "Exists", "effect": "NoExecute"},
                {"key": "node.kubernetes.io/unreachable", "operator": "Exists", "effect": "NoExecute"},
            ],
            **(spec or {}),
        },
        "status": {
            "phase": phase,
            "conditions": [
                {"type": condition, "status": "True", "lastTransitionTime": "2026-11-30T08:00:01Z"}
                for condition in conditions
            ],
            "hostIP": "10.0.0.7",
            "podIP": "10.244.1.17",
            "startTime": "2026-11-30T08:00:00Z",
            "containerStatuses": [container_status],
            "qosClass": "Burstable",
            **(status or {}),
        },
    }


def a_pod_list(*pods: Document) -> Document:
    """Return a kubelet's response to GET /pods."""
    return {"kind": "PodList", "apiVersion": "v1", "metadata": {}, "items": list(pods) or None}


def a_summary(
    nano_cores: int | None = 1_234_567_890, working_set_bytes: int | None = 2**30, *, pods: int = 0
) -> Document:
    """Return the response to /stats/summary for a node with that many single-container Pods."""
    cpu = {"time": "2026-11-30T08:00:10Z", "usageNanoCores": nano_cores, "usageCoreNanoSeconds": 10**15}
    memory = {"time": "2026-11-30T08:00:10Z", "workingSetBytes": working_set_bytes, "usageBytes": 2**31}
    stats: Document = {
        "cpu": {key: value for key, value in cpu.items() if value is not None},
        "memory": {key: value for key, value in memory.items() if value is not None},
    }
    return {
        "node": {"nodeName": "node-1", "startTime": "2026-11-30T07:00:00Z", **stats},
        "pods": [
            {
                "podRef": {"name": f"pod-{number}", "namespace": "team", "uid": f"uid-pod-{number}"},
                "startTime": "2026-11-30T08:00:00Z",
                "containers": [{"name": "main", "startTime": "2026-11-30T08:00:00Z", **stats}],
                **stats,
            }
            for number in range(pods)
        ],
    }


def a_pod_uid(number: int) -> str:
    return str(UUID(int=number))


def memory_metrics(cgroup: str, *, shared: int = 0, active: int = 0, inactive: int = 0) -> bytes:
    """Return the lines of /metrics/cadvisor that tell the shared memory of a cgroup, in bytes."""
    amounts = {
        "cache": shared + active + inactive,
        "total_active_file_bytes": active,
        "total_inactive_file_bytes": inactive,
    }
    labels = f'container="",id="{cgroup}",image="",name="",namespace="team",pod="box"'
    lines = [f"container_memory_{name}{{{labels}}} {amount} 1798761600000\n" for name, amount in amounts.items()]
    return "".join(lines).encode()


def recorded_metrics(pods: int) -> bytes:
    """Return a response to /metrics/cadvisor in which one Pod of a real response is repeated."""
    uid = RECORDED_PODS["reader"].encode()
    lines = []
    for line in RECORDED_METRICS.read_bytes().splitlines(keepends=True):
        if uid in line:
            lines += [line.replace(uid, a_pod_uid(number).encode()) for number in range(pods)]
        elif b"/pod" not in line:
            lines.append(line)
    return b"".join(lines)
