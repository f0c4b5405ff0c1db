"""Plots a simulation: a histogram for each accounting mode, the load balance over time, image pulls or node counts."""

from collections.abc import Sequence
from pathlib import Path
from statistics import fmean
from typing import Any

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.wording import counted
from sandberth.lab.sim.autoscaler import Scan
from sandberth.lab.sim.engine import SimulationResult
from sandberth.lab.sim.figures import AXIS_COLOUR, TEXT_COLOUR, label_bars, saved_figure, style_axes
from sandberth.lab.sim.runs import autoscaler_result, image_result
from sandberth.lab.sim.settings import SimulationSettings

# The Okabe-Ito palette is colour-blind safe.
_COLOURS = {
    AccountingMode.METRICS: "#D55E00",
    AccountingMode.IN_PROGRESS: "#E69F00",
    AccountingMode.OPTIMISTIC: "#0072B2",
    AccountingMode.RECONCILED: "#009E73",
}
_VARIANT_COLOURS = {
    AccountingMode.METRICS: "#000000",
    AccountingMode.IN_PROGRESS: "#F0E442",
    AccountingMode.OPTIMISTIC: "#CC79A7",
    AccountingMode.RECONCILED: "#56B4E9",
}
MAX_LABELLED = 16
MAX_BARS = 200
MAX_POINTS = 120


def save_plot(settings: SimulationSettings, outcomes: Sequence[SimulationResult], path: Path) -> None:
    """Plot the first run of each accounting mode. Raises ImportError without matplotlib, OSError on write errors."""
    shown = [outcome for outcome in outcomes if outcome.run == 0]
    # Keeping text as text instead of outlines shrinks the SVG to a third.
    style = {"font.size": 9, "svg.fonttype": "none"}
    if settings.autoscaler:
        with saved_figure([path], (8.0, 5.4), 120, style) as figure:
            _draw_scaling(figure.subplots(2, sharex=True, height_ratios=(3, 2)), shown)
            figure.suptitle(f"{settings.scenario}: nodes that an autoscaler keeps", fontsize=10, color=TEXT_COLOUR)
        return
    min_width = 8.0 if settings.images else 6.0
    height = 6.6 if settings.images else 5.4
    rows = (0.2 * len(shown), 1.15, 1) if settings.images else (1.15, 1)
    with saved_figure([path], (max(min_width, 2.6 * len(shown)), height), 120, style) as figure:
        grid = figure.add_gridspec(len(rows), len(shown), height_ratios=rows)
        if settings.images:
            _draw_image_results(grid[0, :].subgridspec(1, 4).subplots(sharey=True), shown)
        first: Any = None
        for column, outcome in enumerate(shown):
            panel = figure.add_subplot(grid[-2, column], sharey=first)
            first = first or panel
            _draw_counts(panel, outcome)
        first.set_ylabel("sandboxes on the node")
        _draw_history(figure.add_subplot(grid[-1, :]), shown)
        figure.suptitle(_headline(settings), fontsize=10, color=TEXT_COLOUR)


def _headline(settings: SimulationSettings) -> str:
    reports = "no reports" if settings.heartbeat is None else f"reports every {settings.heartbeat} s"
    compared = settings.sample_size or "all"
    nodes = counted(settings.nodes, "node")
    return f"{settings.scenario}: {nodes}, {settings.duration:g} s, {reports}, K={compared}"


def _colour(outcome: SimulationResult) -> str:
    return (_VARIANT_COLOURS if outcome.image_locality or outcome.target_load else _COLOURS)[outcome.mode]


def _draw_image_results(panels: Any, outcomes: Sequence[SimulationResult]) -> None:
    results = [image_result([outcome]) for outcome in outcomes]
    measures = (
        ("image pulls", "{:,.0f}", [result["pulls"] for result in results]),
        ("mean wait for the start", "{:.1f} s", [result["wait_seconds"]["mean"] or 0 for result in results]),
        ("p95 wait for the start", "{:.1f} s", [result["wait_seconds"]["p95"] or 0 for result in results]),
        ("fullest node / mean", "{:.2f}", [outcome.evenness.max_over_mean for outcome in outcomes]),
    )
    for panel, (title, form, values) in zip(panels, measures, strict=True):
        bars = panel.barh([each.label for each in outcomes], values, color=[_colour(each) for each in outcomes])
        panel.bar_label(bars, fmt=form, padding=3)
        panel.set_title(title, loc="left", fontsize=9, color=TEXT_COLOUR)
        panel.set(xticks=[], xlim=(0, 1.45 * max(values) or 1), frame_on=False)
        panel.tick_params(length=0)
    panels[0].invert_yaxis()


def _draw_scaling(panels: Any, outcomes: Sequence[SimulationResult]) -> None:
    above, below = panels
    for outcome in outcomes:
        result = autoscaler_result([outcome])
        hours, nodes, load, busiest = _smoothed(outcome.scans)
        name = f"{outcome.mode}, " + (
            f"target load {outcome.target_load} %" if outcome.target_load else "no target load"
        )
        above.plot(hours, nodes, color=_colour(outcome), label=f"{name}: {result['node_hours']:.0f} node-hours")
        percent = [100 * each for each in busiest]
        below.plot(hours, percent, color=_colour(outcome), label=f"mean {100 * result['busiest']:.0f} %")
    filled = f"filled by Sandboxes: {result['filled_node_hours']:.0f} node-hours"
    above.fill_between(hours, load, color="#D0D0D0", linewidth=0, label=filled, zorder=1)
    above.set(ylabel="nodes", ylim=(0, 1.3 * above.get_ylim()[1]))
    below.set(ylabel="load of the busiest node in %", ylim=(0, 105), xlabel="hours")
    above.legend(fontsize=8, frameon=False, loc="upper left")
    below.legend(fontsize=8, frameon=False, loc="lower center", ncols=len(outcomes))
    for panel in panels:
        panel.margins(x=0)
        style_axes(panel)


def _smoothed(scans: Sequence[Scan]) -> list[list[float]]:
    """Return the hours since the first scan and the other fields, as means over a few scans each."""
    step = 1 + len(scans) // MAX_POINTS
    parts = [scans[first : first + step] for first in range(0, len(scans), step)]
    seconds, *others = ([fmean(scan[field] for scan in part) for part in parts] for field in range(len(Scan._fields)))
    return [[(each - scans[0].seconds) / 3600 for each in seconds], *others]


def _draw_counts(panel: Any, outcome: SimulationResult) -> None:
    counts: Sequence[int] = outcome.counts
    if len(counts) > MAX_BARS:
        counts = [sorted(counts, reverse=True)[len(counts) * i // MAX_BARS] for i in range(MAX_BARS)]
    positions = range(len(counts))
    panel.bar(positions, counts, width=0.78, color=_colour(outcome), zorder=2)
    panel.axhline(sum(outcome.counts) / len(outcome.counts), color=TEXT_COLOUR, linestyle="--", linewidth=1, zorder=3)
    if len(counts) <= MAX_LABELLED:
        label_bars(panel, counts, max(counts), font_size=6)
    panel.set_title(f"{outcome.label}\nCV {outcome.evenness.cv_count:.3f}", fontsize=10, color=TEXT_COLOUR)
    panel.set_xticks([])
    panel.set_xlabel("nodes, fullest first" if len(outcome.counts) > MAX_BARS else "nodes", color=AXIS_COLOUR)
    style_axes(panel)


def _draw_history(panel: Any, outcomes: Sequence[SimulationResult]) -> None:
    """Plot the variation of the nodes' allocated CPU over time. Every second line is dashed, as lines may overlap."""
    for number, outcome in enumerate(outcomes):
        # Do not plot the first 3 % of the simulated time, because the large relative imbalance between nearly empty
        # nodes distorts the scale.
        start_s = 0.03 * outcome.history[-1].seconds
        moments = [moment for moment in outcome.history if moment.seconds > start_s]
        moments = moments[:: 1 + len(moments) // MAX_POINTS]
        panel.plot(
            [moment.seconds for moment in moments],
            [moment.cv_allocated for moment in moments],
            color=_colour(outcome),
            linewidth=1.6,
            linestyle="--" if number % 2 else "-",
            label=outcome.label,
        )
    panel.set_xlabel("seconds", color=AXIS_COLOUR)
    panel.set_ylabel("CV of allocated/capacity")
    panel.set_ylim(0, 1.25 * panel.get_ylim()[1])
    panel.legend(fontsize=8, frameon=False, loc="upper right", ncols=len(outcomes))
    style_axes(panel)
