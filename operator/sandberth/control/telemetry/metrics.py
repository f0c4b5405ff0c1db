"""Prometheus metrics that the operator updates as it works. See docs/reference/metrics.md.

Metrics computed from the state are in `control/gauges.py` and `control/nodes/metrics.py`.
"""

import platform
from collections.abc import Iterable, Mapping, Sequence
from itertools import product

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
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.choice import NodeChoice
from sandberth.kube.api.paths import resource_of
from sandberth.kube.api.retries import CreateOutcome, Failure
from sandberth.kube.names import FinishedReason, MissReason, PlacedReason

disable_created_metrics()  # type: ignore[no-untyped-call]  # They would double the number of series.
_DECISION_BUCKETS = (25e-6, 50e-6, 100e-6, 250e-6, 500e-6, 1e-3, 2.5e-3, 5e-3, 10e-3, 25e-3, 100e-3)
_REQUEST_BUCKETS = (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30)
_START_BUCKETS = (0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60, 300)
_LIFETIME_BUCKETS = (1, 10, 60, 300, 900, 3600, 4 * 3600, 12 * 3600, 24 * 3600, 7 * 24 * 3600)
UNANSWERED = "none"  # Metrics use this as the status code of a request that got no response.
PLACED = "placed"
FALLBACK = "second-choice"
NO_NODE = "none"
DELETED = "Deleted"  # The value of the lifetime metric's `end` label for a Sandbox that was deleted while running.
ENDED_ATTEMPTS = (PlacedReason.POD_LOST, PlacedReason.NODES_REFUSED, PlacedReason.UNSCHEDULABLE)
RETRIED = ("create", "sandbox", "nodecapacity")


class Metrics:
    """The metrics of one operator, in a separate registry so that two can share a process.

    Each label is declared with its known values, so that their series start at 0 instead of being absent. An empty
    tuple declares a label whose values are not known in advance.
    """

    def __init__(self) -> None:
        registry = CollectorRegistry()
        self.registry = registry
        counter = self._add_counter
        histogram = self._add_histogram
        ProcessCollector(registry=registry)
        build = Info("sandberth_build", "Version of Sandberth and of Python; always 1.", registry=registry)
        build.info({"version": __version__, "python": platform.python_version()})

        # --- placement ---
        self._placements = counter(
            "sandberth_placements",
            "Decisions, by accounting mode and outcome.",
            # The feature flags can select only these three of the four accounting modes.
            view=(AccountingMode.METRICS, AccountingMode.OPTIMISTIC, AccountingMode.RECONCILED),
            outcome=(PLACED, FALLBACK, NO_NODE),
        )
        self.placement_seconds = histogram(
            "sandberth_placement_seconds", "Time of one decision, choosing and reserving.", _DECISION_BUCKETS
        )
        self._compared = counter("sandberth_placement_compared_nodes", "Eligible nodes that decisions drew and scored.")
        self._rejected = counter(
            "sandberth_placement_rejected_nodes", "Nodes that decisions rejected, by reason.", reason=Rejection
        )
        self.placement_images = counter(
            "sandberth_placement_images",
            "New Pods, by whether the chosen node had their images, was pulling them, or lacked them.",
            presence=[presence.name.lower() for presence in Presence],
        )
        self.safety_net_placements = counter(
            "sandberth_safety_net_placements", "Waiting Sandboxes that only the periodic retry has placed."
        )
        self.creates = counter("sandberth_pod_creates", "Responses to Pod creates, by outcome.", outcome=CreateOutcome)

        # --- Sandboxes ---
        self.start_seconds = histogram(
            "sandberth_start_seconds", "Time from first seeing a Sandbox to its status Running.", _START_BUCKETS
        )
        self.placing_seconds = histogram(
            "sandberth_placing_seconds", "Time from first seeing a Sandbox to its first Pod.", _START_BUCKETS
        )
        self.pod_start_seconds = histogram(
            "sandberth_pod_start_seconds", "Time from a Pod's creation to its being seen Running.", _START_BUCKETS
        )
        self.lifetime_seconds = histogram(
            "sandberth_lifetime_seconds",
            "Time from the start of a Sandbox's program to its end, by how it ended.",
            _LIFETIME_BUCKETS,
            end=(*FinishedReason, DELETED),
        )
        self.finished = counter("sandberth_sandboxes_finished", "Finished Sandboxes, by reason.", reason=FinishedReason)
        self.attempts_ended = counter(
            "sandberth_attempts_ended",
            "Attempts that ended and are followed by another, by reason.",
            reason=ENDED_ATTEMPTS,
        )

        # --- warm pools ---
        self.pool_hits = counter("sandberth_pool_hits", "Sandboxes that got a warm Pod.")
        self.pool_misses = counter(
            "sandberth_pool_misses", "Cold starts of Sandboxes that a pool selects.", reason=MissReason
        )
        self.pool_preempted = counter("sandberth_pool_preempted_pods", "Warm Pods that gave way to other Pods.")
        self._running_seconds = histogram(
            "sandberth_time_to_running_seconds",
            "Time from first seeing a Sandbox to its status Running, for warm and cold starts.",
            (0.005, 0.01, 0.025, *_START_BUCKETS),
            start=("warm", "cold"),
        )

        # --- the API server ---
        self._requests = counter(
            "sandberth_api_requests",
            "API requests, by verb, resource and status code; none if there was no response.",
            verb=(),
            resource=(),
            code=(),
        )
        self._request_seconds = histogram(
            "sandberth_api_request_seconds",
            "Time until a response began; watches are left out.",
            _REQUEST_BUCKETS,
            verb=(),
            resource=(),
        )
        # The series are cached by verb, resource and status, because `labels()` costs more than the increment.
        self._response_series: dict[tuple[str, str, int], tuple[Counter, Histogram | None]] = {}
        self.api_errors = counter(
            "sandberth_api_errors", "Writes that failed, by reason.", verb=(), resource=(), reason=()
        )
        self.reconciles = counter("sandberth_reconciles", "Reconciles of Sandboxes.")
        self.retries = counter(
            "sandberth_retries",
            "Retries after a failed request, by kind of work and failure class.",
            of=RETRIED,
            failure=Failure,
        )
        self.events = counter(
            "sandberth_events",
            "Kubernetes Events, by reason and whether they were sent, failed, or dropped by the rate limit.",
            reason=(),
            outcome=(),
        )

        # --- nodes and flags ---
        self.reports = counter(
            "sandberth_reports", "Node reports, by outcome.", outcome=("taken", "outdated", "other-node", "unreadable")
        )
        self.flag_problems = counter("sandberth_flag_problems", "Ignored or removed flag values.", key=(), kind=())
        self.flag = Gauge(
            "sandberth_flag", "1 for the effective value of each flag.", ["key", "value"], registry=registry
        )

        # --- the process ---
        self.healed = counter(
            "sandberth_healed_objects",
            "Changes that a stream missed and the periodic resync found.",
            stream=("nodes", "nodecapacities"),
        )
        self.kopf_restarts = counter("sandberth_shell_restarts", "Times that kopf ended and was started again.")
        self.takeover_seconds = Gauge(
            "sandberth_takeover_seconds",
            "Time from acquiring the Lease until this process could place; 0 before.",
            registry=registry,
        )
        self.lease_errors = counter("sandberth_lease_errors", "Reads and writes of the Lease that failed.")

    def _add_counter(self, name: str, text: str, **labels: Iterable[str]) -> Counter:
        """Register a counter. Each keyword names a label, and gives the values that are known in advance."""
        counter = Counter(name, text, labelnames=labels, registry=self.registry)
        _initialise_series(counter, labels)
        return counter

    def _add_histogram(self, name: str, text: str, buckets: Sequence[float], **labels: Iterable[str]) -> Histogram:
        histogram = Histogram(name, text, labelnames=labels, registry=self.registry, buckets=buckets)
        _initialise_series(histogram, labels)
        return histogram

    def count_decision(self, mode: AccountingMode, decision: NodeChoice) -> None:
        if decision.chosen is None:
            outcome = NO_NODE
        elif decision.fallback:
            outcome = FALLBACK
        else:
            outcome = PLACED
        self._placements.labels(mode.value, outcome).inc()
        self._compared.inc(decision.compared)
        for reason, count in decision.rejected.items():
            self._rejected.labels(reason.value).inc(count)

    def count_image(self, presence: Presence) -> None:
        self.placement_images.labels(presence.name.lower()).inc()

    def count_start(self, seconds: float, *, warm: bool) -> None:
        self.start_seconds.observe(seconds)
        self._running_seconds.labels("warm" if warm else "cold").observe(seconds)

    def count_response(self, verb: str, path: str, status: int, seconds: float) -> None:
        resource, _ = resource_of(path)
        key = (verb, resource, status)
        if key not in self._response_series:
            self._response_series[key] = self._series_for(verb, resource, status)
        requests, durations = self._response_series[key]
        requests.inc()
        if durations is not None:
            durations.observe(seconds)

    def _series_for(self, verb: str, resource: str, status: int) -> tuple[Counter, Histogram | None]:
        code = str(status) if status else UNANSWERED
        requests = self._requests.labels(verb, resource, code)
        durations = None if verb == "watch" else self._request_seconds.labels(verb, resource)
        return requests, durations


def _initialise_series(metric: Counter | Histogram, labels: Mapping[str, Iterable[str]]) -> None:
    """Create a series for each combination of the known label values."""
    if not labels:
        return
    for values in product(*labels.values()):
        metric.labels(*values)
