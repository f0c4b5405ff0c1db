"""Reporter settings. `--help` imports this module, so it uses only the standard library and core."""

from dataclasses import dataclass
from enum import StrEnum

from sandberth.core.resources import ZERO, Resources


class UsageSource(StrEnum):
    """The source of the CPU and memory usage in a node report."""

    METRICS = "metrics"  # Reports contain measured usage, from metrics.k8s.io or the kubelet's stats.
    # Reports give the Pods' requests as their usage. This is for local clusters, which run no containers.
    REQUESTS = "requests"
    NONE = "none"


class ReportPhase(StrEnum):
    """The timing of reports across nodes."""

    SYNC = "sync"  # All nodes report at the same moment.
    STAGGERED = "staggered"  # Each node reports at its own fixed offset within the report interval.


@dataclass(frozen=True, slots=True)
class ReporterSettings:
    """Settings of the reporter that reads from the API server: interval, usage source and timing across nodes."""

    interval_seconds: float = 20.0
    usage: UsageSource = UsageSource.METRICS
    phase: ReportPhase = ReportPhase.SYNC


@dataclass(frozen=True, slots=True)
class KubeletSettings:
    """Settings of the reporter that runs on each node. An empty string means that a setting is unset."""

    node_name: str
    address: str
    port: int = 10_250
    authority: str = ""  # The CA file for the kubelet's certificate. If empty, the cluster's CA is used.
    # The name expected in the kubelet's certificate. If empty, the kubelet's address is expected.
    server_name: str = ""
    insecure_tls: bool = False
    pod_uid: str = ""  # The UID of the reporter's own Pod. A Pod list that lacks it is incomplete.
    allocatable: Resources = ZERO  # The node's allocatable CPU and memory, or zero if they are unknown.
    interval_seconds: float = 20.0
    usage: UsageSource = UsageSource.METRICS
    kubeconfig: str = ""
    metrics_host: str = "::"  # Listen on all addresses, because probes and scrapes come from outside the Pod.
    metrics_port: int = 8080
