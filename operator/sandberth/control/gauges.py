"""Computes metrics from the operator's state at each scrape."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import Any

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from sandberth.control.cache.cachedsandbox import NEW
from sandberth.control.cache.cluster import State
from sandberth.control.cache.flags import FlagSource
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.nodes.capacities import Capacities
from sandberth.control.sandboxes.controller import SandboxController
from sandberth.core.accounting.account import Account
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.report import Freshness
from sandberth.core.placement.spread import cpu_spread
from sandberth.kube.api.informer import Informer
from sandberth.kube.names import Phase, PlacedReason

_CAPACITY_LANE = "nodecapacities"


@dataclass(frozen=True, slots=True, eq=False)
class Gauges(Collector):
    """Collects the metrics of the operator's state, except the per-node ones."""

    state: State
    sandboxes: SandboxController
    capacities: Capacities
    leadership: Leadership
    flags: FlagSource
    phase_counts: PhaseCounts
    pods: Informer[Any]

    def describe(self) -> Iterable[Metric]:
        """Return no metric descriptions, so that prometheus_client does not call `collect` before the first scrape."""
        return ()

    def collect(self) -> Iterator[Metric]:
        yield _gauge("sandberth_leader", "1 while this process may write, 0 on standby.", self.leadership.holds)
        yield from self._phases_and_waits()
        yield self._pools()
        yield from self._queues()
        yield from self._limiters()
        yield from self._nodes()
        yield from self._imbalance()
        yield from self._problems()

    def _phases_and_waits(self) -> Iterator[Metric]:
        phases = [NEW, *(phase.value for phase in Phase)]
        by_phase = [(phase, self.phase_counts.phases[phase]) for phase in phases]
        yield _labeled_gauge("sandberth_sandboxes", "Sandboxes, by phase.", "phase", by_phase)

        not_waiting = {PlacedReason.PLACED, PlacedReason.SUSPENDED}
        reasons = [reason.value for reason in PlacedReason if reason not in not_waiting]
        counts = dict.fromkeys(reasons, 0)
        longest_waits = dict.fromkeys(reasons, 0.0)
        for group in self.phase_counts.waiting():
            counts[group.reason] = counts.get(group.reason, 0) + group.sandboxes
            longest_waits[group.reason] = max(longest_waits.get(group.reason, 0.0), group.longest_seconds)
        yield _labeled_gauge(
            "sandberth_sandboxes_waiting",
            "Pending Sandboxes, by the reason of their condition Placed.",
            "reason",
            counts.items(),
        )
        yield _labeled_gauge(
            "sandberth_longest_wait_seconds",
            "Longest current wait of a Sandbox, by reason.",
            "reason",
            longest_waits.items(),
        )

    def _pools(self) -> Metric:
        statuses = [pool.status for pool in self.state.stores.pools]
        counts = [
            ("ready", sum(status.ready for status in statuses)),
            ("starting", sum(status.starting for status in statuses)),
            ("used", sum(status.used for status in statuses)),
        ]
        return _labeled_gauge("sandberth_pool_pods", "Pods of all pools, by state.", "state", counts)

    def _queues(self) -> Iterator[Metric]:
        waits = self.sandboxes.queue.waits()
        # All lanes of the NodeCapacity queue are reported as one.
        capacity_waits = self.capacities.queue.waits().values()
        capacity_count = sum(count for count, _ in capacity_waits)
        capacity_longest = max((longest for _, longest in capacity_waits), default=0.0)
        waits[_CAPACITY_LANE] = (capacity_count, capacity_longest)
        yield _labeled_gauge(
            "sandberth_queue_length",
            "Objects that wait for a worker.",
            "lane",
            [(lane, count) for lane, (count, _) in waits.items()],
        )
        yield _labeled_gauge(
            "sandberth_queue_oldest_seconds",
            "Longest current wait for a worker.",
            "lane",
            [(lane, longest) for lane, (_, longest) in waits.items()],
        )

    def _limiters(self) -> Iterator[Metric]:
        limiters = (("create", self.state.api.creates), ("delete", self.state.api.deletes))
        yield _labeled_gauge(
            "sandberth_pace_limit",
            "Concurrency limit for Pod requests; it adapts to the API server's responses.",
            "verb",
            [(verb, int(limiter.limit)) for verb, limiter in limiters],
        )
        yield _labeled_gauge(
            "sandberth_pace_under_way",
            "Pod requests in flight.",
            "verb",
            [(verb, limiter.in_flight) for verb, limiter in limiters],
        )

    def _nodes(self) -> Iterator[Metric]:
        state = self.state
        now_s = state.now_s()
        accounts = list(state.ledger.accounts())
        eligible = [node.account for node in state.fleet.nodes.values() if node.unschedulable_reason is None]
        fallback = sum(1 for account in eligible if account.report_expired(now_s))
        yield _labeled_gauge(
            "sandberth_nodes",
            "Nodes, by eligibility.",
            "state",
            [
                ("fresh", len(eligible) - fallback),
                ("second-choice", fallback),
                ("barred", len(state.fleet.nodes) - len(eligible)),
            ],
        )
        freshness = [account.freshness(now_s) for account in accounts]
        yield _labeled_gauge(
            "sandberth_node_reports",
            "Nodes, by how far their last report can be trusted.",
            "freshness",
            [(str(kind), freshness.count(kind)) for kind in Freshness],
        )
        in_progress = sum(account.optimistic.creates_in_progress for account in accounts)
        yield _gauge("sandberth_creates_in_progress", "Creates without a response.", in_progress)
        zombies = sum(account.reconciliation.zombies for account in accounts)
        yield _gauge("sandberth_zombies", "Sandboxes reported by a node although their Pod is gone.", zombies)
        with_recent_report = [
            account
            for account, kind in zip(accounts, freshness, strict=True)
            if kind in {Freshness.FRESH, Freshness.USAGE_EXPIRED}
        ]
        drift = _drift_millicores(with_recent_report, now_s)
        yield _labeled_gauge(
            "sandberth_ledger_drift_cpu_cores",
            "CPU by which an accounting mode differs from the reconciled one, summed over the nodes.",
            "view",
            [(str(mode), millicores / 1000) for mode, millicores in drift.items()],
        )

    def _imbalance(self) -> Iterator[Metric]:
        spread = cpu_spread(self.state.fleet.nodes.values(), self.state.flags.parameters)
        yield _gauge(
            "sandberth_imbalance_cv",
            "Coefficient of variation of the share of CPU that equally tainted nodes hold.",
            spread.cv,
        )
        yield _gauge(
            "sandberth_imbalance_max_over_mean",
            "The fullest node's share of CPU over the mean share; 1 if all are equal.",
            spread.max_over_mean,
        )

    def _problems(self) -> Iterator[Metric]:
        stores = self.state.stores
        yield _labeled_gauge(
            "sandberth_flag_values_wrong",
            "Invalid or unknown keys in the flags' ConfigMap, by kind.",
            "kind",
            self.flags.problem_counts.items(),
        )
        yield _labeled_counter(
            "sandberth_listener_errors",
            "Changes whose handler raised an error.",
            "stream",
            [(name, store.listener_errors) for name, store in stores.by_resource.items()],
        )
        yield _labeled_counter(
            "sandberth_work_errors",
            "Work items that were retried after an internal error.",
            "queue",
            [
                ("sandboxes", self.sandboxes.queue.failures),
                (_CAPACITY_LANE, self.capacities.queue.failures),
            ],
        )
        unreadable = {kind: stores.unreadable[kind] for kind in ("Node", "NodeCapacity", "Sandbox")}
        unreadable["Pod"] = self.pods.undecodable
        yield _labeled_counter(
            "sandberth_unreadable_objects",
            "Object versions that were partly or wholly unreadable; the log names them.",
            "kind",
            unreadable.items(),
        )


def _drift_millicores(accounts: Iterable[Account], now_s: float) -> dict[AccountingMode, int]:
    """Return how far the other accounting modes differ from ID reconciliation, summed over the nodes."""
    drift = {AccountingMode.METRICS: 0, AccountingMode.IN_PROGRESS: 0, AccountingMode.OPTIMISTIC: 0}
    for account in accounts:
        exact = account.reconciled.cpu_millicores
        for mode in drift:
            drift[mode] += abs(account.accounted(mode, now_s).cpu_millicores - exact)
    return drift


def _gauge(name: str, help_text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, help_text, value=float(value))


def _labeled_gauge(name: str, help_text: str, label: str, values: Iterable[tuple[str, float]]) -> Metric:
    family = GaugeMetricFamily(name, help_text, labels=[label])
    for label_value, value in values:
        family.add_metric([label_value], float(value))
    return family


def _labeled_counter(name: str, help_text: str, label: str, values: Iterable[tuple[str, float]]) -> Metric:
    family = CounterMetricFamily(name, help_text, labels=[label])
    for label_value, value in values:
        family.add_metric([label_value], float(value))
    return family
