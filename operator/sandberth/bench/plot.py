"""Plots a benchmark's throughput, latency and spread. Needs matplotlib, the extra `plot`."""

from collections import Counter
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from sandberth.bench.summary import Run

# The Okabe-Ito palette is colour-blind safe.
_COLOURS = ("#0072B2", "#D55E00", "#009E73", "#CC79A7", "#E69F00")
_LEAST_MS = 0.1  # A watch event can precede the response, but a logarithmic axis cannot show latencies of 0 or less.
_INK, _FAINT = "#222222", "#777777"


def save_plot(runs: Sequence[Run], directory: Path, stem: str = "bench") -> list[Path]:
    """Write the plot as PNG and SVG and return their paths. Raises ImportError without matplotlib."""
    from matplotlib import rc_context  # noqa: PLC0415
    from matplotlib.figure import Figure  # noqa: PLC0415

    targets = list(dict.fromkeys(run.target for run in runs))
    colours = {target: _COLOURS[number % len(_COLOURS)] for number, target in enumerate(targets)}
    style: Any = {"font.size": 10, "svg.hashsalt": "sandberth", "axes.edgecolor": _FAINT, "text.color": _INK}
    with rc_context(style):
        figure = Figure(figsize=(13.2, 4.0), dpi=160, facecolor="white", layout="constrained")
        speed, latency, nodes = figure.subplots(1, 3)
        for run in runs:
            label = None if any(line.get_label() == run.target for line in speed.lines) else run.target
            _draw_speed(speed, run, colours[run.target], label)
            _draw_latency(latency, run, colours[run.target])
            if run.kind in ("burst", "rate"):
                _draw_nodes(nodes, run, colours[run.target])
        _dress(speed, "Placed over time", "seconds since the first create", "placed")
        latency.set_xscale("log")
        _dress(latency, "From create response to placement", _latency_axis(runs), "share of objects")
        _dress(nodes, "Spread", "nodes, the fullest first", "objects on the node")
        nodes.set_ylim(bottom=0)
        if speed.lines:
            speed.legend(frameon=False, loc="lower right")
        paths = [directory / f"{stem}.png", directory / f"{stem}.svg"]
        for path in paths:
            metadata = {"Date": None} if path.suffix == ".svg" else None
            figure.savefig(path, facecolor="white", metadata=metadata)
    return paths


def _draw_speed(panel: Any, run: Run, colour: str, label: str | None) -> None:
    if run.kind not in ("burst", "rate"):
        return
    times = sorted(record.placed for record in run.records if record.placed is not None)
    panel.step([0.0, *times], range(len(times) + 1), where="post", color=colour, linewidth=1.4, alpha=0.8, label=label)


def _draw_latency(panel: Any, run: Run, colour: str) -> None:
    found = sorted(
        max(_LEAST_MS, 1000 * seconds)
        for record in run.records
        if (seconds := record.between("created", "placed")) is not None
    )
    shares = [(number + 1) / len(found) for number in range(len(found))]
    line = "-" if run.kind in ("burst", "rate") else ":"
    panel.plot(found, shares, linestyle=line, color=colour, linewidth=1.4, alpha=0.8)


def _latency_axis(runs: Sequence[Run]) -> str:
    singles = any(run.kind not in ("burst", "rate") for run in runs)
    return "milliseconds" + ("; dotted: one after another" if singles else "")


def _draw_nodes(panel: Any, run: Run, colour: str) -> None:
    counts = Counter(dict.fromkeys(run.census.nodes, 0) if run.census is not None else {})
    counts.update(record.node for record in run.records if record.node)
    heights = sorted(counts.values(), reverse=True)
    panel.step(range(len(heights)), heights, where="mid", color=colour, linewidth=1.4, alpha=0.8)


def _dress(panel: Any, title: str, across: str, up: str) -> None:
    panel.set_title(title, fontsize=11, color=_INK)
    panel.set_xlabel(across, color=_FAINT)
    panel.set_ylabel(up, color=_FAINT)
    panel.tick_params(length=0, colors=_FAINT)
    panel.grid(color="#E4E4E4", linewidth=0.8, zorder=0)
    for side in ("top", "right"):
        panel.spines[side].set_visible(False)
