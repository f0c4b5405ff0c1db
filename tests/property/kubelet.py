"""The statuses that a kubelet gives a Pod, after `pkg/kubelet` of Kubernetes. Comments name the source's functions."""

from datetime import datetime, timedelta

BEGAN = "2030-01-01T00:00:00Z"
LATER = "2030-01-01T01:00:00Z"
LOW_ON_MEMORY = "The node was low on resource: memory. Threshold quantity: 100Mi, available: 90Mi. "
OWN_DISK = "Pod ephemeral local storage usage exceeds the total limit of containers 1Gi. "
RUNNING = {"running": {"startedAt": BEGAN}}
# TerminatePod gives this to each container that has not ended, even if it was never created.
MADE_UP = {"terminated": {"exitCode": 137, "reason": "ContainerStatusUnknown", "startedAt": None}}
# rejectPod replaces the whole status.
REJECTED = {"phase": "Failed", "reason": "NodeAffinity", "message": "Pod was rejected: Predicate NodeAffinity failed"}


def waiting(reason):
    return {"waiting": {"reason": reason}}


def exited(code, reason=""):
    times = {"startedAt": BEGAN, "finishedAt": LATER}
    reason = reason or ("Error" if code else "Completed")
    return {"terminated": {"exitCode": code, "reason": reason, "containerID": "containerd://1", **times}}


def status(phase, main, init=None, **fields):
    found = {"phase": phase, "startTime": BEGAN, "containerStatuses": [{"name": "sandbox", "state": main}], **fields}
    return found if init is None else found | {"initContainerStatuses": [{"name": "init", "state": init}]}


def stopped(old, code, **fields):
    """Return the status of a Pod whose running containers have exited with `code`. getPhase looks only at that."""
    init = exited(0) if "initContainerStatuses" in old else None
    if old["phase"] != "Running":
        return status("Failed", MADE_UP, init, **fields)
    return status("Failed" if code else "Succeeded", exited(code), init, **fields)


def with_sidecar(found, code):
    """Add an injected sidecar, which starts with the program and exits with `code`. Statuses are sorted by name."""
    if "containerStatuses" not in found:
        return found
    main = found["containerStatuses"][-1]
    phase = found["phase"]
    if phase == "Running":
        state = RUNNING
    elif main["state"] == MADE_UP:
        state = MADE_UP
    elif phase == "Pending" or "waiting" in main["state"] or main["state"] == exited(128, "StartError"):
        state = waiting("ContainerCreating")
    else:
        state = exited(code)
        phase = "Failed" if code else phase
    return found | {"phase": phase, "containerStatuses": [{"name": "proxy", "state": state}, main]}


def deletion(seconds_after_exit=0, grace_seconds=30):
    """Return the metadata that the API server's BeforeDelete sets. Its timestamp is the end of the grace period."""
    deadline = datetime.fromisoformat(LATER) + timedelta(seconds=seconds_after_exit + grace_seconds)
    return {"deletionTimestamp": f"{deadline:%Y-%m-%dT%H:%M:%SZ}", "deletionGracePeriodSeconds": grace_seconds}


def disrupted(reason, message=""):
    return [{"type": "DisruptionTarget", "status": "True", "reason": reason, "message": message}]


def rejected_then_exited_with_0():
    """generateAPIPodStatus drops the reason when the phase changes, and sets the erased conditions anew."""
    initialized = {"type": "Initialized", "status": "True", "reason": "PodCompleted", "lastTransitionTime": LATER}
    return status("Succeeded", exited(0), conditions=[initialized])
