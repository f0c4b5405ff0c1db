"""Reporter settings. `--help` imports this module, so it uses only the standard library and core."""

from dataclasses import dataclass
from enum import StrEnum

from sandberth.core.resources import ZERO, Resources


class UsageSource(StrEnum):
    """Where a report's `used` comes from."""

    METRICS = "metrics"  # measured: metrics.k8s.io, or the kubelet's stats
    REQUESTS = "requests"  # effective requests, for local clusters that run no containers
    NONE = "none"  # left out


class Phase(StrEnum):
    """The timing of reports across nodes."""

    SYNC = "sync"  # all at once
    STAGGERED = "staggered"  # spread over the interval, with a fixed slot for each node


@dataclass(frozen=True, slots=True)
class ReporterSettings:
    """How often the api reporter reports, when, and with which usage."""

    interval_seconds: float = 20.0
    usage: UsageSource = UsageSource.METRICS
    phase: Phase = Phase.SYNC


@dataclass(frozen=True, slots=True)
class KubeletSettings:
    """Settings of the per-node reporter as plain values. "" means unset."""

    node_name: str
    address: str  # of the kubelet
    port: int = 10_250
    authority: str = ""  # CA file for the kubelet's certificate; "": the cluster's CA
    server_name: str = ""  # expected certificate name; "": the address
    insecure_tls: bool = False
    pod_uid: str = ""  # of the reporter's own pod: a list without it is incomplete
    allocatable: Resources = ZERO  # of the node; zero if it is unknown
    interval_seconds: float = 20.0
    usage: UsageSource = UsageSource.METRICS
    kubeconfig: str = ""
    metrics_host: str = "::"  # all addresses: probes and scrapes come from outside the Pod
    metrics_port: int = 8080
