"""Prometheus metrics that the operator updates as it works. docs/metrics.md describes each.

Metrics computed from the state are in `control/gauges.py` and `control/nodes/metrics.py`.
"""

import platform

from prometheus_client import (
    CollectorRegistry,
    Counter,
    Gauge,
    Histogram,
    Info,
    ProcessCollector,
    disable_created_metrics,
)

from sandberth import __version__
from sandberth.core.constraints import Rejection
from sandberth.core.placement import NodeChoice
from sandberth.core.views import View
from sandberth.kube.api.paths import resource_of
from sandberth.kube.api.retries import Failure, Outcome
from sandberth.kube.names import FinishedReason, MissReason, PlacedReason

disable_created_metrics()  # type: ignore[no-untyped-call]  # they would double the number of series
_DECISION_BUCKETS = (25e-6, 50e-6, 100e-6, 250e-6, 500e-6, 1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 100e-3)
_REQUEST_BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
_START_BUCKETS = (0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300)
_LIFETIME_BUCKETS = (1, 10, 60, 300, 900, 3600, 4 * 3600, 12 * 3600, 24 * 3600, 7 * 24 * 3600)
UNANSWERED = "none"  # The status code label of a request that got no response.
PLACED, FALLBACK, NO_NODE = "placed", "second-choice", "none"
DELETED = "Deleted"  # The lifetime metric has this `end` label for a Sandbox that was deleted while running.
ENDED_ATTEMPTS = (PlacedReason.POD_LOST, PlacedReason.NODES_REFUSED, PlacedReason.UNSCHEDULABLE)
RETRIED = ("create", "sandbox", "nodecapacity")


class PoolMetrics:
    """The metrics of warm pools. The status of each SandboxPool has its own counts."""

    def __init__(self, registry: CollectorRegistry) -> None:
        self.hits = Counter("sandberth_pool_hits", "Sandboxes that got a warm Pod.", registry=registry)
        self.misses = Counter(
            "sandberth_pool_misses", "Cold starts of Sandboxes that a pool selects.", ["reason"], registry=registry
        )
        for reason in MissReason:
            self.misses.labels(reason)
        self.preempted = Counter(
            "sandberth_pool_preempted_pods", "Warm Pods that gave way to other Pods.", registry=registry
        )
        self.start_seconds = Histogram(
            "sandberth_time_to_running_seconds",
            "Time from first seeing a Sandbox to its status Running, for warm and cold starts.",
            ["start"],
            registry=registry,
            buckets=(0.005, 0.01, 0.025, *_START_BUCKETS),
        )
        for start in ("warm", "cold"):
            self.start_seconds.labels(start)


class Metrics:
    """The metrics of one operator, in a separate registry so that two can share a process.

    Known label values are initialised, so their series start at 0 instead of being absent.
    """

    def __init__(self) -> None:
        registry = self.registry = CollectorRegistry()
        ProcessCollector(registry=registry)
        build = Info("sandberth_build", "Version of Sandberth and of Python; always 1.", registry=registry)
        build.info({"version": __version__, "python": platform.python_version()})

        # --- placement ---
        self._placements = Counter(
            "sandberth_placements", "Decisions, by accounting mode and outcome.", ["view", "outcome"],
            registry=registry,
        )  # fmt: skip
        # These are the accounting modes that the feature flags can select.
        for view in (View.METRICS, View.OPTIMISTIC, View.RECONCILED):
            for outcome in (PLACED, FALLBACK, NO_NODE):
                self._placements.labels(view, outcome)
        self.placement_seconds = Histogram(
            "sandberth_placement_seconds",
            "Time of one decision, choosing and reserving.",
            registry=registry,
            buckets=_DECISION_BUCKETS,
        )
        self._compared = Counter(
            "sandberth_placement_compared_nodes", "Eligible nodes that decisions drew and scored.", registry=registry
        )
        self._rejected = Counter(
            "sandberth_placement_rejected_nodes",
            "Nodes that decisions rejected, by reason.",
            ["reason"],
            registry=registry,
        )
        for rejection in Rejection:
            self._rejected.labels(rejection)
        self.creates = Counter(
            "sandberth_pod_creates", "Responses to Pod creates, by outcome.", ["outcome"], registry=registry
        )
        for answer in Outcome:
            self.creates.labels(answer)

        # --- Sandboxes ---
        self.start_seconds = Histogram(
            "sandberth_start_seconds",
            "Time from first seeing a Sandbox to its status Running.",
            registry=registry,
            buckets=_START_BUCKETS,
        )
        self.placing_seconds = Histogram(
            "sandberth_placing_seconds",
            "Time from first seeing a Sandbox to its first Pod.",
            registry=registry,
            buckets=_START_BUCKETS,
        )
        self.pod_start_seconds = Histogram(
            "sandberth_pod_start_seconds",
            "Time from a Pod's creation to its being seen Running.",
            registry=registry,
            buckets=_START_BUCKETS,
        )
        self.lifetime_seconds = Histogram(
            "sandberth_lifetime_seconds",
            "Time from the start of a Sandbox's program to its end, by how it ended.",
            ["end"],
            registry=registry,
            buckets=_LIFETIME_BUCKETS,
        )
        self.finished = Counter(
            "sandberth_sandboxes_finished", "Finished Sandboxes, by reason.", ["reason"],
            registry=registry,
        )  # fmt: skip
        for reason in FinishedReason:
            self.finished.labels(reason)
            self.lifetime_seconds.labels(reason)
        self.lifetime_seconds.labels(DELETED)
        self.attempts_ended = Counter(
            "sandberth_attempts_ended",
            "Attempts that ended and are followed by another, by reason.",
            ["reason"],
            registry=registry,
        )
        for cause in ENDED_ATTEMPTS:
            self.attempts_ended.labels(cause)

        self.pools = PoolMetrics(registry)

        # --- the API server ---
        self._requests = Counter(
            "sandberth_api_requests",
            "API requests, by verb, resource and status code; none if there was no response.",
            ["verb", "resource", "code"],
            registry=registry,
        )
        self._request_seconds = Histogram(
            "sandberth_api_request_seconds",
            "Time until a response began; watches are left out.",
            ["verb", "resource"],
            registry=registry,
            buckets=_REQUEST_BUCKETS,
        )
        self._answers: dict[tuple[str, str, int], tuple[Counter, Histogram | None]] = {}
        self.api_errors = Counter(
            "sandberth_api_errors", "Writes that failed, by reason.", ["verb", "resource", "reason"],
            registry=registry,
        )  # fmt: skip
        self.retries = Counter(
            "sandberth_retries",
            "Retries after a failed request, by kind of work and failure class.",
            ["of", "failure"],
            registry=registry,
        )
        for what in RETRIED:
            for failure in Failure:
                self.retries.labels(what, failure)
        self.events = Counter(
            "sandberth_events",
            "Kubernetes Events, by reason and whether they were sent, failed, or dropped by the rate limit.",
            ["reason", "outcome"],
            registry=registry,
        )

        # --- nodes and flags ---
        self.reports = Counter("sandberth_reports", "Node reports, by outcome.", ["outcome"], registry=registry)
        for taken in ("taken", "outdated", "other-node", "unreadable"):
            self.reports.labels(taken)
        self.flag_problems = Counter(
            "sandberth_flag_problems", "Ignored or removed flag values.", ["key", "kind"], registry=registry
        )
        self.flag = Gauge(
            "sandberth_flag", "1 for the effective value of each flag.", ["key", "value"], registry=registry
        )

        # --- the process ---
        self.healed = Counter(
            "sandberth_healed_objects", "Changes that a stream missed and a list found.", ["stream"], registry=registry
        )
        for stream in ("nodes", "nodecapacities"):
            self.healed.labels(stream)
        self.shell_restarts = Counter(
            "sandberth_shell_restarts", "Times that kopf ended and was started again.", registry=registry
        )
        self.takeover_seconds = Gauge(
            "sandberth_takeover_seconds",
            "Time from acquiring the Lease until this process could place; 0 before.",
            registry=registry,
        )
        self.lease_errors = Counter(
            "sandberth_lease_errors", "Reads and writes of the Lease that failed.", registry=registry
        )

    def decided(self, view: View, decision: NodeChoice) -> None:
        """Count one decision."""
        placed = FALLBACK if decision.fallback else PLACED
        outcome = NO_NODE if decision.chosen is None else placed
        self._placements.labels(view.value, outcome).inc()
        self._compared.inc(decision.compared)
        for reason, count in decision.rejected.items():
            self._rejected.labels(reason.value).inc(count)

    def started(self, seconds: float, *, warm: bool) -> None:
        """Count the first start of a Sandbox."""
        self.start_seconds.observe(seconds)
        self.pools.start_seconds.labels("warm" if warm else "cold").observe(seconds)

    def answered(self, verb: str, path: str, status: int, seconds: float) -> None:
        """Count one response of the API server. This is the `Client`'s callback."""
        resource, _ = resource_of(path)
        series = self._answers.get((verb, resource, status))
        if series is None:  # Cache the series, because looking up labels is slower than incrementing.
            count = self._requests.labels(verb, resource, str(status) if status else UNANSWERED)
            times = None if verb == "watch" else self._request_seconds.labels(verb, resource)
            series = self._answers[verb, resource, status] = count, times
        count, times = series
        count.inc()
        if times is not None:
            times.observe(seconds)
