"""Per-node metrics in the Prometheus text format, for existing nodes only.

A thousand nodes have about twenty thousand series. prometheus_client blocks the event loop for a sixth of a second to
format them; this module takes a tenth of that.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Final

from sandberth.control.nodes.conditions import is_cpu_saturated, schedulability_of
from sandberth.core.accounting.account import Account
from sandberth.core.accounting.reconciliation import unconfirmed_among
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.resources import Resources


@dataclass(frozen=True, slots=True)
class NodeSample:
    node: Node
    account: Account
    accounted: Resources
    unconfirmed: Resources
    now_s: float
    overcommit_percent: int  # The cluster-wide CPU overcommitment (R), used for nodes that do not set their own.


@dataclass(frozen=True, slots=True)
class NodeMetric:
    """A per-node Prometheus gauge. `value` computes it for one node, or returns None if the node has no value."""

    name: str
    text: str
    value: Callable[[NodeSample], float | None]


def _schedulable(sample: NodeSample) -> float:
    return float(schedulability_of(sample.node, sample.overcommit_percent, sample.now_s).is_schedulable)


def _used_cpu(sample: NodeSample) -> float | None:
    used = sample.account.last_report.used_cpu
    return None if used is None else used / 1000


def _used_memory(sample: NodeSample) -> float | None:
    report = sample.account.report
    return None if report is None or report.used is None else report.used.memory_bytes


def _reported_cpu(sample: NodeSample) -> float | None:
    report = sample.account.report
    return None if report is None else report.allocated.cpu_millicores / 1000


def _reported_memory(sample: NodeSample) -> float | None:
    report = sample.account.report
    return None if report is None else report.allocated.memory_bytes


NODE_METRICS: Final = (
    NodeMetric(
        "sandberth_node_ready", "1 if the Node is ready, else 0.", lambda sample: float(sample.node.facts.ready)
    ),
    NodeMetric(
        "sandberth_node_schedulable",
        "1 if the node accepts Sandboxes without tolerations, else 0; the condition Schedulable says why.",
        _schedulable,
    ),
    NodeMetric(
        "sandberth_node_report_age_seconds",
        "Time since the node's last report was first seen, by our own clock.",
        lambda sample: sample.account.report_age_seconds(sample.now_s),
    ),
    NodeMetric(
        "sandberth_node_sandboxes", "Sandboxes with an allocation on the node.", lambda sample: sample.account.sandboxes
    ),
    NodeMetric(
        "sandberth_node_starting_sandboxes",
        "Sandboxes on the node that do not run yet.",
        lambda sample: sample.account.starting,
    ),
    NodeMetric("sandberth_node_warm_pods", "Unclaimed Pods of pools on the node.", lambda sample: sample.account.warm),
    NodeMetric(
        "sandberth_node_overcommit_ratio",
        "Limit of nominal CPU, as a multiple of allocatable CPU.",
        lambda sample: sample.node.overcommit_percent(sample.overcommit_percent) / 100,
    ),
    NodeMetric(
        "sandberth_node_allocatable_cpu_cores",
        "Allocatable CPU of the node.",
        lambda sample: sample.account.allocatable.cpu_millicores / 1000,
    ),
    NodeMetric(
        "sandberth_node_allocatable_memory_bytes",
        "Allocatable memory of the node.",
        lambda sample: sample.account.allocatable.memory_bytes,
    ),
    NodeMetric(
        "sandberth_node_accounted_cpu_cores",
        "CPU that the current accounting mode counts for the node, including warm Pods.",
        lambda sample: sample.accounted.cpu_millicores / 1000,
    ),
    NodeMetric(
        "sandberth_node_accounted_memory_bytes",
        "Memory that the current accounting mode counts for the node. Placement does not use it.",
        lambda sample: sample.accounted.memory_bytes,
    ),
    NodeMetric(
        "sandberth_node_reconciled_cpu_cores",
        "CPU of every Pod and Sandbox on the node, each once, under any flags.",
        lambda sample: sample.account.reconciled.cpu_millicores / 1000,
    ),
    NodeMetric("sandberth_node_reported_cpu_cores", "CPU allocated, by the node's last report.", _reported_cpu),
    NodeMetric(
        "sandberth_node_reported_memory_bytes", "Memory allocated, by the node's last report.", _reported_memory
    ),
    NodeMetric(
        "sandberth_node_in_progress_cpu_cores",
        "CPU reserved for Pods whose create has no response yet.",
        lambda sample: sample.account.optimistic.in_progress.cpu_millicores / 1000,
    ),
    NodeMetric(
        "sandberth_node_in_progress_memory_bytes",
        "Memory reserved for Pods whose create has no response yet.",
        lambda sample: sample.account.optimistic.in_progress.memory_bytes,
    ),
    NodeMetric(
        "sandberth_node_unconfirmed_cpu_cores",
        "CPU of Sandboxes and warm Pods that exist and are not in the last report.",
        lambda sample: sample.unconfirmed.cpu_millicores / 1000,
    ),
    NodeMetric(
        "sandberth_node_unconfirmed_memory_bytes",
        "Memory of Sandboxes and warm Pods that exist and are not in the last report.",
        lambda sample: sample.unconfirmed.memory_bytes,
    ),
    NodeMetric(
        "sandberth_node_requested_cpu_cores",
        "CPU requests of all Pods, as the kubelet sums them.",
        lambda sample: sample.account.requested.cpu / 1000,
    ),
    NodeMetric(
        "sandberth_node_requested_memory_bytes",
        "Memory requests of all Pods, as the kubelet sums them.",
        lambda sample: sample.account.requested.memory,
    ),
    NodeMetric("sandberth_node_used_cpu_cores", "CPU really used, by the node's last report.", _used_cpu),
    NodeMetric("sandberth_node_used_memory_bytes", "Memory really used, by the node's last report.", _used_memory),
    NodeMetric(
        "sandberth_node_cpu_saturated",
        "1 if the node is overcommitted and nearly all of its CPU is in use, else 0.",
        lambda sample: float(is_cpu_saturated(sample.node, sample.now_s)),
    ),
)


def exposition(fleet: Fleet, now_s: float, parameters: Parameters, *, is_standby: bool = False) -> str:
    samples = []
    for node in fleet.nodes.values():
        labels = f'{{node="{_escaped(node.facts.name)}"}}'
        sample = _sample(node, now_s, parameters, is_standby=is_standby)
        samples.append((labels, sample))
    return "".join(line for metric in NODE_METRICS for line in _lines(metric, samples))


def _sample(node: Node, now_s: float, parameters: Parameters, *, is_standby: bool) -> NodeSample:
    account = node.account
    if is_standby:  # Only the leader keeps these sums, as it creates and deletes Pods.
        account = replace(account, optimistic=account.rebuilt_optimistic_sums())
    accounted = account.accounted(parameters.mode, now_s)
    unconfirmed = unconfirmed_among(account.allocations.values(), account.report)
    return NodeSample(node, account, accounted, unconfirmed.size, now_s, parameters.overcommit_percent)


def _lines(metric: NodeMetric, samples: list[tuple[str, NodeSample]]) -> Iterator[str]:
    name = metric.name
    value_of = metric.value
    yield f"# HELP {name} {metric.text}\n# TYPE {name} gauge\n"
    for labels, sample in samples:
        value = value_of(sample)
        if value is not None:
            yield f"{name}{labels} {value!r}\n"


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n").replace('"', '\\"')
