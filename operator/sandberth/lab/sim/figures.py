"""The matplotlib style that the plots of `simulate`, `bench` and `demo` share."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

TEXT_COLOUR = "#222222"
AXIS_COLOUR = "#777777"


@contextmanager
def saved_figure(paths: Sequence[Path], size: tuple[float, float], dpi: int, style: Any = None) -> Iterator[Any]:
    """Yield a new figure, and then write it to each path. Raises ImportError without matplotlib."""
    from matplotlib import rc_context  # noqa: PLC0415
    from matplotlib.figure import Figure  # noqa: PLC0415

    common: Any = {"font.size": 10, "svg.hashsalt": "sandberth", "axes.edgecolor": AXIS_COLOUR}
    with rc_context(common | {"text.color": TEXT_COLOUR} | (style or {})):
        figure = Figure(figsize=size, dpi=dpi, facecolor="white", layout="constrained")
        yield figure
        for path in paths:
            figure.savefig(path, facecolor="white", metadata={"Date": None} if path.suffix == ".svg" else None)


def style_axes(panel: Any, grid: str = "y") -> None:
    """Draw a light grid for the axis "y" or for "both" axes, and hide tick marks and needless borders."""
    panel.tick_params(length=0, colors=AXIS_COLOUR)
    panel.grid(axis=grid, color="#E4E4E4", linewidth=0.8, zorder=0)
    panel.spines[["top", "right", "left"] if grid == "y" else ["top", "right"]].set_visible(False)


def label_bars(panel: Any, counts: Sequence[int], most: int, font_size: int) -> None:
    """Write each count inside the bottom of its bar, or above the bar if that is much shorter than `most`."""
    for position, count in enumerate(counts):
        inside = count >= 0.12 * most
        text = {"ha": "center", "fontsize": font_size, "color": "white" if inside else TEXT_COLOUR, "zorder": 4}
        panel.annotate(str(count), (position, 0 if inside else count), (0, 3), textcoords="offset points", **text)
