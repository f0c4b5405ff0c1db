"""Every name that Sandberth and its users share: group, kinds, labels, reasons.

Reasons are part of the API: scripts and alerts match them, so one may be added but none renamed.
"""

from enum import StrEnum
from typing import Final

GROUP: Final = "sandberth.dev"
VERSION: Final = "v1alpha1"
API_VERSION: Final = f"{GROUP}/{VERSION}"
SANDBOXES: Final = "sandboxes"
NODECAPACITIES: Final = "nodecapacities"
SANDBOXPOOLS: Final = "sandboxpools"
SANDBOXPOOL_KIND: Final = "SandboxPool"
SANDBOX_KIND: Final = "Sandbox"
NODECAPACITY_KIND: Final = "NodeCapacity"

NAMESPACE: Final = "sandberth-system"
FLAGS_CONFIGMAP: Final = "sandberth-flags"
INSTALLED_FLAGS_CONFIGMAP: Final = "sandberth-installed-flags"
# The operator writes the flag values that it is using into this ConfigMap.
FLAGS_STATUS_CONFIGMAP: Final = "sandberth-flags-status"
INVALID_FLAG: Final = "InvalidFlag"  # The reason of the Event for a feature flag with an invalid value.
LOW_OVERCOMMIT: Final = "LowOvercommit"
OPERATOR_SERVICE_ACCOUNT: Final = "sandberth-operator"
OPERATOR_LEASE: Final = "sandberth-operator"
REPORTER_SERVICE_ACCOUNT: Final = "sandberth-reporter"
API_REPORTER_SERVICE_ACCOUNT: Final = "sandberth-reporter-api"
SCHEDULER_NAME: Final = "sandberth"  # The kube-scheduler profile that uses `sandberth scores` as its extender.
# This is also the name of the scheduler's Deployment and Lease.
SCHEDULER_SERVICE_ACCOUNT: Final = "sandberth-scheduler"

PREFIX: Final = "sandberth.dev/"
ATTEMPT_LABEL: Final = f"{PREFIX}attempt"
NOMINAL_CPU_ANNOTATION: Final = f"{PREFIX}nominal-cpu"
NOMINAL_MEMORY_ANNOTATION: Final = f"{PREFIX}nominal-memory"
# Records the node that the operator chose, on a Pod that kube-scheduler binds.
NODE_NAME_ANNOTATION: Final = f"{PREFIX}node-name"
NODE_UID_ANNOTATION: Final = f"{PREFIX}node-uid"
GENERATION_ANNOTATION: Final = f"{PREFIX}generation"
SPEC_ANNOTATION: Final = f"{PREFIX}spec"  # Holds a digest of the Sandbox's spec, if the Sandbox has a shutdown time.
POOL_LABEL: Final = f"{PREFIX}pool"  # Names the pool that created a Pod. It stays after a Sandbox claims the Pod.
# Marks an unclaimed warm Pod. The value is a digest of the fields that a Sandbox must match to claim it.
WARM_LABEL: Final = f"{PREFIX}warm"
# Holds the claimed Pod's own UID, so that a copy of the Pod is not mistaken for the Sandbox's.
CLAIMED_ANNOTATION: Final = f"{PREFIX}claimed"
# Tells the launcher in a warm Pod which command to run, with which variables.
PROGRAM_ANNOTATION: Final = f"{PREFIX}program"
# Removed soon after a Sandbox claims a warm Pod, to make the kubelet sync the Pod again.
RESYNC_ANNOTATION: Final = f"{PREFIX}resync"
# The resourceVersion of the flags ConfigMap that the status ConfigMap reflects.
OBSERVED_VERSION_ANNOTATION: Final = f"{PREFIX}observed-version"
# Set on the operator's namespace to allow host features, such as hostPath, in Sandboxes.
HOST_FEATURES_ANNOTATION: Final = f"{PREFIX}allowed-host-features"


class Phase(StrEnum):
    """The lifecycle phase of a Sandbox. Succeeded and Failed are final."""

    PENDING = "Pending"
    STARTING = "Starting"
    RUNNING = "Running"
    SUCCEEDED = "Succeeded"
    FAILED = "Failed"
    TERMINATING = "Terminating"

    @property
    def is_terminal(self) -> bool:
        """Return whether the Sandbox never gets another Pod."""
        return self in (Phase.SUCCEEDED, Phase.FAILED)


class RunAs(StrEnum):
    """The user of a Sandbox with `image`. The last value is an installation default that the CRD does not accept."""

    ROOT = "Root"
    NON_ROOT = "NonRoot"
    ROOT_WITHOUT_CAPABILITIES = "RootWithoutCapabilities"


class SandboxCondition(StrEnum):
    """The conditions of a Sandbox, in the order of status.conditions.

    The Reason column shows the first condition whose reason is not "Placed", so Finished comes before Ready.
    """

    PLACED = "Placed"
    FINISHED = "Finished"
    READY = "Ready"


class PlacedReason(StrEnum):
    """Why a Sandbox has a node, or has none yet."""

    PLACED = "Placed"
    NO_ELIGIBLE_NODE = "NoEligibleNode"
    QUOTA_EXCEEDED = "QuotaExceeded"
    REFUSED_BY_POLICY = "RefusedByPolicy"
    INVALID_POD = "InvalidPod"
    POD_NAME_TAKEN = "PodNameTaken"
    NODES_REFUSED = "NodesRefused"
    UNSCHEDULABLE = "Unschedulable"
    POD_LOST = "PodLost"
    CREATE_UNANSWERED = "CreateUnanswered"
    SUSPENDED = "Suspended"


class ReadyReason(StrEnum):
    """Why a Sandbox can be used, or cannot."""

    POD_READY = "PodReady"
    STARTING = "Starting"
    IMAGE_PULL_FAILED = "ImagePullFailed"
    CRASH_LOOP = "CrashLoopBackOff"
    CONTAINER_ENDED = "ContainerEnded"
    POD_LOST = "PodLost"
    NODE_UNREACHABLE = "NodeUnreachable"
    SUSPENDED = "Suspended"
    FINISHED = "Finished"


class FinishedReason(StrEnum):
    """How a Sandbox ended."""

    COMPLETED = "Completed"
    FAILED = "Failed"
    EXPIRED = "Expired"
    START_DEADLINE_EXCEEDED = "StartDeadlineExceeded"


class PoolReason(StrEnum):
    """The reasons of a SandboxPool's condition Ready. It also uses those of PlacedReason if a create fails."""

    FULL = "Full"
    FILLING = "Filling"
    REPLACING = "Replacing"
    GIVING_WAY = "GivingWay"
    PODS_FAILING = "PodsFailing"
    INVALID_TEMPLATE = "InvalidTemplate"


class MissReason(StrEnum):
    """Why a Sandbox starts cold although a pool selects it."""

    NO_READY_POD = "NoReadyPod"
    DIFFERENT = "Different"
    UNSUPPORTED = "Unsupported"
    CLAIM_REJECTED = "ClaimRejected"


class NodeCapacityCondition(StrEnum):
    """The conditions of a NodeCapacity."""

    FRESH = "Fresh"
    SCHEDULABLE = "Schedulable"


class FreshReason(StrEnum):
    """Whether a node's report still counts."""

    REPORTED = "Reported"
    NO_REPORT = "NoReport"
    STALE = "Stale"


class SchedulableReason(StrEnum):
    """Why a node is schedulable or not."""

    SCHEDULABLE = "Schedulable"
    NO_REPORT = "NoReport"
    STALE = "Stale"
    NODE_NOT_READY = "NodeNotReady"
    CORDONED = "Cordoned"
    TAINTED = "Tainted"
    FULL = "Full"
    DISABLED = "Disabled"
