"""Computes metrics from the operator's state at each scrape."""

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from typing import Any, cast

from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from sandberth.control.cache.cluster import State
from sandberth.control.cache.flags import FlagSource
from sandberth.control.cache.phases import PhaseCounts
from sandberth.control.cache.stores import NEW
from sandberth.control.dashboard.history import shares_of
from sandberth.control.leaderelection.leadership import Leadership
from sandberth.control.nodes.capacities import Capacities
from sandberth.control.sandboxes.controller import SandboxController
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.evenness import evenness
from sandberth.core.nodes.report import Freshness
from sandberth.kube.api.informer import Informer
from sandberth.kube.names import Phase, PlacedReason

_CAPACITY_LANE = "nodecapacities"


@dataclass(frozen=True, slots=True, eq=False)
class Gauges(Collector):
    """Collects the metrics of the state, except those of single nodes."""

    state: State
    reconciler: SandboxController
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
        yield from self._sandboxes()
        yield self._pools()
        yield from self._queues()
        yield from self._nodes()
        yield from self._problems()

    def _sandboxes(self) -> Iterator[Metric]:
        phases = self.phase_counts.phases
        yield _by(
            "sandberth_sandboxes", "Sandboxes, by phase.", "phase", [(p, phases[p]) for p in (NEW, *map(str, Phase))]
        )
        reasons = [str(each) for each in PlacedReason if each not in {PlacedReason.PLACED, PlacedReason.SUSPENDED}]
        counts = dict.fromkeys(reasons, 0)
        waits = dict.fromkeys(reasons, 0.0)
        for reason, count, longest in self.phase_counts.waiting():
            counts[reason] = count
            waits[reason] = longest
        text = "Pending Sandboxes, by the reason of their condition Placed."
        yield _by("sandberth_sandboxes_waiting", text, "reason", counts.items())
        text = "Longest current wait of a Sandbox, by reason."
        yield _by("sandberth_longest_wait_seconds", text, "reason", waits.items())

    def _pools(self) -> Metric:
        statuses = [pool.status for pool in self.state.stores.pools]
        counts = [(state, sum(getattr(each, state) for each in statuses)) for state in ("ready", "starting", "used")]
        return _by("sandberth_pool_pods", "Pods of all pools, by state.", "state", counts)

    def _queues(self) -> Iterator[Metric]:
        waits = self.reconciler.queue.waits()
        nodes = self.capacities.queue.waits().values()
        waits[_CAPACITY_LANE] = sum(count for count, _ in nodes), max((longest for _, longest in nodes), default=0.0)
        yield _by(
            "sandberth_queue_length",
            "Objects that wait for a worker.",
            "lane",
            [(lane, count) for lane, (count, _) in waits.items()],
        )
        yield _by(
            "sandberth_queue_oldest_seconds",
            "Longest current wait for a worker.",
            "lane",
            [(lane, longest) for lane, (_, longest) in waits.items()],
        )
        limiters = (("create", self.state.api.creates), ("delete", self.state.api.deletes))
        yield _by(
            "sandberth_pace_limit",
            "Concurrency limit for Pod requests; it adapts to the API server's responses.",
            "verb",
            [(verb, int(limiter.limit)) for verb, limiter in limiters],
        )
        yield _by(
            "sandberth_pace_under_way",
            "Pod requests in flight.",
            "verb",
            [(verb, limiter.in_flight) for verb, limiter in limiters],
        )

    def _nodes(self) -> Iterator[Metric]:
        state = self.state
        now_s = self.state.now_s()
        accounts = list(state.ledger.accounts())
        eligible = [node.account for node in state.fleet.nodes.values() if node.unschedulable_reason is None]
        fresh = sum(now_s <= account.last_report.counts_until_s for account in eligible)
        yield _by(
            "sandberth_nodes",
            "Nodes, by eligibility.",
            "state",
            [
                ("fresh", fresh),
                ("second-choice", len(eligible) - fresh),
                ("barred", len(state.fleet.nodes) - len(eligible)),
            ],
        )
        freshness = [account.freshness(now_s) for account in accounts]
        yield _by(
            "sandberth_node_reports",
            "Nodes, by how far their last report can be trusted.",
            "freshness",
            [(str(kind), freshness.count(kind)) for kind in Freshness],
        )
        in_progress = sum(account.in_progress for account in accounts)
        yield _gauge("sandberth_creates_in_progress", "Creates without a response.", in_progress)
        zombies = sum(account.zombies for account in accounts)
        yield _gauge("sandberth_zombies", "Sandboxes reported by a node although their Pod is gone.", zombies)
        drift = dict.fromkeys((AccountingMode.METRICS, AccountingMode.IN_PROGRESS, AccountingMode.OPTIMISTIC), 0)
        for account, known in zip(accounts, freshness, strict=True):
            if known in {Freshness.FRESH, Freshness.USAGE_EXPIRED}:
                exact = account.reconciled.cpu_millicores
                for mode in drift:
                    drift[mode] += abs(account.accounted(mode, now_s).cpu_millicores - exact)
        yield _by(
            "sandberth_ledger_drift_cpu_cores",
            "CPU by which an accounting mode differs from the reconciled one, summed over the nodes.",
            "view",
            [(str(mode), amount / 1000) for mode, amount in drift.items()],
        )
        even = evenness((), shares_of(self.state.fleet))
        yield _gauge(
            "sandberth_imbalance_cv",
            "Coefficient of variation of the allocated CPU share of schedulable nodes.",
            even.cv_allocated,
        )
        yield _gauge(
            "sandberth_imbalance_max_over_mean",
            "The fullest node's share of CPU over the mean share; 1 if all are equal.",
            even.max_over_mean,
        )

    def _problems(self) -> Iterator[Metric]:
        stores = self.state.stores
        yield _by(
            "sandberth_flag_values_wrong",
            "Keys of the flags' ConfigMap that are wrong now, by kind.",
            "kind",
            self.flags.wrong.items(),
        )
        yield _counts(
            "sandberth_listener_errors",
            "Changes that a part of the operator failed on.",
            "stream",
            [(name, store.listener_errors) for name, store in stores.by_resource.items()],
        )
        yield _counts(
            "sandberth_work_errors",
            "Work items that were retried after an internal error.",
            "queue",
            [
                ("sandboxes", self.reconciler.queue.failures),
                (_CAPACITY_LANE, self.capacities.queue.failures),
            ],
        )
        unreadable = {"Node": 0, "NodeCapacity": 0, "Sandbox": 0, **stores.unreadable, "Pod": self.pods.undecodable}
        yield _counts(
            "sandberth_unreadable_objects",
            "Object versions that were partly or wholly unreadable; the log names them.",
            "kind",
            unreadable.items(),
        )


def _gauge(name: str, text: str, value: float) -> Metric:
    return GaugeMetricFamily(name, text, value=float(value))


def _by(
    name: str, text: str, label: str, values: Iterable[tuple[str, float]], kind: type[Any] = GaugeMetricFamily
) -> Metric:
    family = kind(name, text, labels=[label])
    for key, value in values:
        family.add_metric([key], float(value))
    return cast("Metric", family)


_counts = partial(_by, kind=CounterMetricFamily)
