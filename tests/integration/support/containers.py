"""Builders for container statuses that a kubelet would report but kwok does not simulate."""

from typing import Any

from tests.integration.support.harness import Object
from tests.integration.support.sandboxes import Sandboxes

MAIN = "main"


def running(name: str = MAIN, *, ready: bool = True) -> Object:
    return _status(name, {"running": {"startedAt": "2026-01-01T00:00:00Z"}}, ready=ready, started=True)


def waiting(reason: str, message: str = "", name: str = MAIN, restarts: int = 0) -> Object:
    return _status(name, {"waiting": {"reason": reason, "message": message}}, restartCount=restarts)


def ended(code: int, reason: str = "", name: str = MAIN) -> Object:
    times = {"startedAt": "2026-01-01T00:00:00Z", "finishedAt": "2026-01-01T00:00:01Z"}
    return _status(name, {"terminated": {"exitCode": code, "reason": reason or "Error", **times}})


def _status(name: str, state: Object, **fields: Any) -> Object:
    return {
        "name": name,
        "image": "busybox",
        "imageID": "",
        "ready": False,
        "restartCount": 0,
        "state": state,
        **fields,
    }


def set_pod_status(sandboxes: Sandboxes, phase: str, *containers: Object, name: str = "box", **status: Any) -> None:
    """Write a Pod's phase, container statuses and Ready condition, as a kubelet would."""
    is_ready = "True" if all(each["ready"] for each in containers) else "False"
    conditions = [{"type": "Ready", "status": is_ready}]
    body = {"phase": phase, "conditions": conditions, "containerStatuses": list(containers), **status}
    sandboxes.objects.patch("Pod", name, {"status": body}, sandboxes.namespace, status=True)
