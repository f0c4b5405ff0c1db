"""Formats simulation results as tables, and as a histogram for each accounting mode."""

from collections.abc import Sequence
from typing import Any

from rich.table import Column, Table

from sandberth.core.histogram import histogram

MAX_BARS = 40
WIDTH = 100  # Result tables are rendered this many characters wide, so that no column is cut off.
LEGEND = (
    "CV COUNT: spread of the number of sandboxes per node. CV ALLOC.: spread of the share of each node\n"
    "that any Pod has allocated: the fairer one, because an exact balancer also levels what else runs there.\n"
    "CV is standard deviation / mean. UNDER: events after which the view counted less on a node than its Pods\n"
    "occupied or might still occupy. OVER: the most CPU that it ever counted too much on a node.\n"
    "REFUSED: sandboxes without a node at first."
)
POOL_LEGEND = (
    "Counts are sums over all runs. GAVE WAY: warm Pods deleted for other sandboxes. P50 to MAX: seconds from request\n"
    "to start, without those NOT STARTED at the end. A cold start takes --create-latency, a warm one --claim-latency."
)
IMAGE_LEGEND = (
    "+locality: image locality is on. PULLS: images pulled in a run. WAIT: seconds from request to start, without the\n"
    "sandboxes NOT STARTED at the end. MAX/MEAN: the fullest node's share of allocated CPU over the mean share.\n"
    "Everything is counted from --measure-after on. STARTED and NOT STARTED are sums over all runs."
)
AUTOSCALER_LEGEND = (
    "+target: the target load is on. NODE-HOURS: what is paid for, from --measure-after on. FILLED: the part that\n"
    "Pods take. BUSIEST: how full the busiest node is on average. WAITED: sandboxes that had to wait for a node."
)
MEMORY_LEGEND = (
    "MEMORY: one size, or reserved-limit. KILLED: share of the ended sandboxes that exceeded their limit. EVICTED:\n"
    "share that a node without free memory ended. MEAN, MAX: sandboxes on a node. FULLEST: a node's highest memory use."
)
CPU_LEGEND = (
    "+ceiling: the CPU ceiling is on. pods: plain Pods that request a quarter of their size, or what they really use.\n"
    "SLOWED: share of the CPU work that ran below 80% of its speed. MEAN WAIT: seconds until a job gets a node.\n"
    "LAST FINISH: seconds until all jobs have finished. All are means over the runs."
)


def table(results: dict[str, Any], runs: int) -> Table:
    """Return a table with one row per accounting mode, showing the mean and 95th percentile over the runs."""
    result = Table(Column("VIEW", no_wrap=True), box=None, header_style="bold", pad_edge=False)
    several = runs > 1
    p95 = ["P95"] if several else []
    for heading in ("CV COUNT", *p95, "CV ALLOC.", *p95, "MAX/MEAN", "MAX", "MIN", "UNDER", "OVER", "REFUSED"):
        result.add_column(heading, justify="right", no_wrap=True)
    for mode, values in results.items():
        result.add_row(
            mode,
            *_spread(values["cv_count"], several),
            *_spread(values["cv_allocated"], several),
            f"{values['max_over_mean']['mean']:.3f}",
            *(str(values[key]) for key in ("max", "min", "undercount")),
            f"{values['overcount_max_cpu']:g}",
            str(values["refused"]),
        )
    return result


def pool_table(results: dict[str, Any]) -> Table:
    """Return a table of the warm pool's hits, misses and start times, with one row per accounting mode."""
    result = Table("VIEW", box=None, header_style="bold", pad_edge=False)
    for heading in ("WARM", "HITS", "MISSES", "GAVE WAY", "NOT STARTED", "P50", "P95", "P99", "MAX"):
        result.add_column(heading, justify="right", no_wrap=True)
    for mode, values in results.items():
        pool = values["pool"]
        result.add_row(
            mode,
            f"{pool['hits'] / max(1, pool['hits'] + pool['misses']):.1%}",
            *(str(pool[key]) for key in ("hits", "misses", "preempted", "not_started")),
            *("-" if seconds is None else f"{seconds:.3f}" for seconds in pool["start_seconds"].values()),
        )
    return result


def image_table(results: dict[str, Any]) -> Table:
    """Return a table of image pulls, waits for the start, and the load of the fullest node."""
    result = Table("VIEW", box=None, header_style="bold", pad_edge=False)
    for heading in ("PULLS", "MEAN WAIT", "P95 WAIT", "MAX/MEAN", "STARTED", "NOT STARTED"):
        result.add_column(heading, justify="right", no_wrap=True)
    for label, values in results.items():
        images = values["images"]
        waits = values["images"]["wait_seconds"]
        result.add_row(
            label,
            f"{images['pulls']:.0f}",
            *("-" if waits[key] is None else f"{waits[key]:.1f}" for key in ("mean", "p95")),
            f"{values['max_over_mean']['mean']:.3f}",
            *(str(images[key]) for key in ("started", "not_started")),
        )
    return result


def autoscaler_table(results: dict[str, Any]) -> Table:
    """Return a table of what the nodes cost, and how full they get."""
    result = Table("VIEW", box=None, header_style="bold", pad_edge=False)
    for heading in ("NODE-HOURS", "FILLED", "BUSIEST", "WAITED"):
        result.add_column(heading, justify="right", no_wrap=True)
    for label, values in results.items():
        found = values["autoscaler"]
        hours = (f"{found[key]:.1f}" for key in ("node_hours", "filled_node_hours"))
        result.add_row(label, *hours, f"{found['busiest']:.1%}", f"{found['waited']:.1%}")
    return result


def memory_table(replays: Sequence[dict[str, Any]]) -> Table:
    """Return a table of how the Sandboxes of each memory size ended, and how full the nodes got."""
    result = Table("VIEW", "MEMORY", box=None, header_style="bold", pad_edge=False)
    for heading in ("FINISHED", "KILLED", "EVICTED", "MEAN", "MAX", "FULLEST"):
        result.add_column(heading, justify="right", no_wrap=True)
    for found in replays:
        result.add_row(
            *(str(found[key]) for key in ("accounting", "memory", "finished")),
            *(f"{found[key]:.1f}%" for key in ("killed_percent", "evicted_percent")),
            f"{found['mean_on_a_node']:.1f}",
            str(found["most_on_a_node"]),
            f"{found['fullest_percent']:.0f}%",
        )
    return result


def cpu_table(replays: Sequence[dict[str, Any]]) -> Table:
    """Return a table of how much each workload was slowed and delayed, as Sandboxes and as plain Pods."""
    result = Table("WORKLOAD", "RUN AS", box=None, header_style="bold", pad_edge=False)
    for heading in ("SLOWED", "MEAN WAIT", "LAST FINISH"):
        result.add_column(heading, justify="right", no_wrap=True)
    for found in replays:
        result.add_row(
            found["workload"],
            found["run_as"],
            f"{found['slowed_percent']:.1f}%",
            f"{found['mean_wait_seconds']:.1f}",
            f"{found['last_finish_seconds']:.0f}",
        )
    return result


def _spread(values: dict[str, float], several: bool) -> list[str]:
    return [f"{values[key]:.4f}" for key in (("mean", "p95") if several else ("mean",))]


def histograms(results: dict[str, Any]) -> str:
    """Return a histogram of each accounting mode's first run. Large clusters show the fullest and emptiest nodes."""
    most = max(values["max"] for values in results.values())
    return "\n\n".join(f"{mode}\n{_bars(values['counts'], most)}" for mode, values in results.items())


def _bars(counts: Sequence[int], most: int) -> str:
    names = [f"node {index:02d}" for index in range(len(counts))]
    if len(counts) <= MAX_BARS:
        return histogram(names, counts, most)
    order = sorted(range(len(counts)), key=lambda index: (-counts[index], index))
    half = MAX_BARS // 4
    ends = [(order[:half], "fullest"), (order[-half:], "emptiest")]
    return "\n".join(
        f"the {half} {word} of {len(counts)} nodes:\n"
        + histogram([names[index] for index in chosen], [counts[index] for index in chosen], most)
        for chosen, word in ends
    )
