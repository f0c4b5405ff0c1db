"""`sandberth top`: shows the load of every node and its placement score for one more Sandbox."""

from enum import StrEnum
from typing import Annotated, Any

import typer

from sandberth.cli.common.checking import checked_by
from sandberth.cli.common.labels import labels_of
from sandberth.cli.common.output import Cell, Column, Output, OutputOption, Styled, print_answer, table_lines
from sandberth.cli.common.question import Context, Kubeconfig, OperatorNamespace
from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.cli.inspection.analysis.nodes import NodeRow, rows_of
from sandberth.cli.inspection.live import show_live
from sandberth.cli.inspection.querying import query_snapshot
from sandberth.control.dashboard.pools import PoolRow, pool_rows
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.core.histogram import bar_length
from sandberth.core.placement.spread import cpu_spread, spread_of
from sandberth.core.quantity import bytes_text, cores_text, format_bytes, format_cpu
from sandberth.core.resources import Resources
from sandberth.core.usage.profiles import CPU
from sandberth.core.wording import counted, one_line
from sandberth.kube import names
from sandberth.kube.manifest import InvalidManifest, sized
from sandberth.kube.resources.sandbox import Sandbox

_BAR = 20
_GIBIBYTE = 2**30  # The table shows all memory in this unit, so that nodes can be compared.
_WARM_AT = 3  # The columns for warm Pods are inserted at this index, after SANDBOXES.
_WARM_COLUMNS = (Column("WARM", is_number=True), Column("WARM-CPU", is_number=True))
_POOL_COLUMNS = (
    Column("NAMESPACE"),
    Column("POOL"),
    *(Column(name, is_number=True) for name in ("DESIRED", "READY", "STARTING", "USED", "HITS", "MISSES")),
    Column("REASON"),
)
_COLUMNS = (
    Column("NODE"),
    Column("STATUS"),
    Column("SANDBOXES", is_number=True),
    Column("SCORE"),
    Column("CPU", is_number=True),
    Column("ACCOUNTED", is_number=True),
    Column("REPORTED", is_number=True),
    Column("UNCONFIRMED", is_number=True),
    Column("IN-PROGRESS", is_number=True),
    Column("USED", is_number=True),
    Column("MEMORY", is_number=True),
    Column("USED-MEMORY", is_number=True),
    Column("AGE", is_number=True),
    Column("STARTING", is_number=True, is_wide=True),
    Column("PODS", is_number=True, is_wide=True),
    Column("REQUESTED-CPU", is_number=True, is_wide=True),
    Column("REQUESTED-MEMORY", is_number=True, is_wide=True),
    Column("OVERCOMMIT", is_number=True, is_wide=True),
)


class Sorting(StrEnum):
    NAME = "name"
    SCORE = "score"
    SANDBOXES = "sandboxes"
    ACCOUNTED = "accounted"
    USED = "used"
    AGE = "age"


class Bars(StrEnum):
    """The per-node value that the HISTOGRAM column of `sandberth top` shows."""

    SANDBOXES = "sandboxes"
    SCORE = "score"
    NONE = "none"


def show_top(
    *,
    cpu: Annotated[str, typer.Option(help="Score for a Sandbox of this size.")] = "1",
    memory: Annotated[str, typer.Option(help="Memory of that Sandbox.")] = "1Gi",
    selector: Annotated[
        str,
        typer.Option(
            "--selector", "-l", callback=checked_by(labels_of), help="Only nodes with these labels, KEY=VALUE,..."
        ),
    ] = "",
    sort: Annotated[Sorting, typer.Option(help="Sort key.")] = Sorting.NAME,
    bars: Annotated[Bars, typer.Option("--histogram", help="What the bars show.")] = Bars.SANDBOXES,
    watch: Annotated[bool, typer.Option("--watch", "-w", help="Refresh until Ctrl-C.")] = False,
    interval: Annotated[float, typer.Option(min=0.2, max=3600, help="With --watch: seconds between refreshes.")] = 2.0,
    output: OutputOption = Output.TABLE,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
    operator_namespace: OperatorNamespace = names.NAMESPACE,
) -> None:
    """Show each node's load, and its score for one more Sandbox.

    ACCOUNTED is the CPU that the accounting mode counts. It includes warm Pods, which the score and `explain` leave
    out. REPORTED is the allocation in the last report. UNCONFIRMED was created since then. IN-PROGRESS counts creates
    without a response, and can be about 30 s old. The lowest SCORE wins; a node that cannot take the Sandbox shows why
    instead.

    MEMORY is the reserved memory that the accounting mode counts, so with accounting off it lacks the Pods created
    since the last report. Placement always counts those. USED-MEMORY is the usage in the last report.

    If there are pools, they are listed, and WARM counts their unclaimed Pods. With a target load, STATUS marks the
    spare nodes, which are used only if no other can serve.

    Dedicated nodes are scored for a Sandbox that tolerates their taints. The CV compares only equally tainted nodes.

    Example: sandberth top --cpu 2 --memory 4Gi --sort score

    Example: sandberth top --watch --selector topology.kubernetes.io/zone=a
    """
    labels = labels_of(selector)
    sandbox = _sandbox(cpu, memory)
    if watch and output not in {Output.TABLE, Output.WIDE}:
        raise typer.BadParameter("--watch requires --output table or wide")
    node_table = NodeTable(sandbox, labels, sort, bars, output)

    async def question(snapshot: ClusterSnapshot) -> None:
        await snapshot.take()
        if snapshot.pools_problem:
            typer.echo(f"sandberth: {snapshot.pools_problem}", err=True)
        if watch:
            await show_live(snapshot, interval, lambda: node_table.live_lines(snapshot))
        else:
            node_table.print(snapshot)

    query_snapshot(kubeconfig, context, operator_namespace, question)


def _sandbox(cpu: str, memory: str) -> Sandbox:
    try:
        return sized(cpu, memory, {}, "default")
    except InvalidManifest as error:
        raise typer.BadParameter(str(error).replace("spec.resources.", "--")) from error


class NodeTable:
    """Prints a cluster snapshot with the filter, sort order and output format that the user chose."""

    def __init__(self, sandbox: Sandbox, labels: dict[str, str], sort: Sorting, bars: Bars, output: Output) -> None:
        self._requirements = requirements_of(sandbox.spec)
        self._labels = labels
        self._sort = sort
        self._bars = bars
        self._output = output

    def print(self, snapshot: ClusterSnapshot) -> None:
        if self._output in {Output.TABLE, Output.WIDE}:
            typer.echo("\n".join(self.lines(snapshot)))
            return
        rows = self._rows(snapshot)
        document = {
            "nodes": [_entry(row) for row in rows],
            "pools": [pool._asdict() for pool in _pools(snapshot)],
            "summary": _summary(snapshot, rows),
            "flags": snapshot.state.flags.in_force(),
        }
        print_answer(self._output, (), (), document, (f"node/{row.name}" for row in rows))

    def live_lines(self, snapshot: ClusterSnapshot) -> list[str]:
        """Return the table with the flags' problems, which stderr would show only when the command ends."""
        return [*self.lines(snapshot), *map(one_line, snapshot.flag_problems)]

    def lines(self, snapshot: ClusterSnapshot) -> list[str]:
        rows = self._rows(snapshot)
        figures = [self._figure(row) for row in rows]
        most = max(figures, default=0.0)
        columns = [*_COLUMNS] if self._bars is Bars.NONE else [*_COLUMNS, Column("HISTOGRAM")]
        if snapshot.uses_pools:
            columns[_WARM_AT:_WARM_AT] = _WARM_COLUMNS
        pools = [[None if value is None else str(value) for value in pool] for pool in _pools(snapshot)]
        cells = [
            (*_cells(row, warm=snapshot.uses_pools), *(() if self._bars is Bars.NONE else (_bar(figure, most),)))
            for row, figure in zip(rows, figures, strict=True)
        ]
        return [
            *table_lines(columns, cells, wide=self._output is Output.WIDE),
            "",
            *([*table_lines(_POOL_COLUMNS, pools), ""] if pools else ()),
            _summary_line(snapshot, rows),
            _flags_line(snapshot),
        ]

    def _figure(self, row: NodeRow) -> float:
        return (row.score or 0.0) if self._bars is Bars.SCORE else float(row.sandboxes)

    def _rows(self, snapshot: ClusterSnapshot) -> list[NodeRow]:
        nodes = (node.facts for node in snapshot.fleet.nodes.values())
        selected = {node.name for node in nodes if self._labels.items() <= node.labels.items()}
        return sorted((row for row in rows_of(snapshot, self._requirements) if row.name in selected), key=self._order)

    def _order(self, row: NodeRow) -> float:
        return {
            Sorting.NAME: 0.0,  # The rows are already in name order, which a stable sort with a constant key preserves.
            Sorting.SCORE: float("inf") if row.score is None else row.score,
            Sorting.SANDBOXES: -row.sandboxes,
            Sorting.ACCOUNTED: -row.load_fraction,
            Sorting.USED: 0.0 if row.used is None else -row.used.cpu_millicores,
            Sorting.AGE: float("-inf") if row.report_age_seconds is None else -row.report_age_seconds,
        }[self._sort]


def _pools(snapshot: ClusterSnapshot) -> list[PoolRow]:
    return pool_rows(snapshot.state.stores.pools)


def _cells(row: NodeRow, *, warm: bool) -> tuple[Cell, ...]:

    def cpu(amount: Resources | None) -> str | None:
        return None if amount is None else cores_text(amount.cpu_millicores)

    def memory(amount: Resources) -> str:
        return bytes_text(amount.memory_bytes, in_unit_of=_GIBIBYTE)

    return (
        row.name,
        _status(row),
        str(row.sandboxes),
        *((str(row.warm), cores_text(row.warm_cpu_millicores)) if warm else ()),
        _score(row),
        cpu(row.allocatable),
        cpu(row.accounted),
        cpu(row.reported),
        cpu(row.unconfirmed),
        str(row.in_progress),
        cpu(row.used),
        f"{memory(row.accounted)}/{memory(row.allocatable)}",
        None if row.used is None else memory(row.used),
        _age(row),
        str(row.starting),
        f"{row.pods}/{row.allocatable_pods}",
        cpu(row.requested),
        memory(row.requested),
        f"{row.overcommit_percent}%",
    )


def _score(row: NodeRow) -> Cell:
    if row.score is not None:
        return f"{row.score:.4f}"
    return Styled(row.rejection or "", "" if row.is_for_system_pods else "red")


def _status(row: NodeRow) -> Cell:
    words = [row.reason]
    if row.is_stale and row.reason != "Stale":
        words.append("Stale")
    if row.is_spare:
        words.append("Spare")
    text = ",".join(words)
    if row.is_for_system_pods and text == "Tainted":
        return text
    if not row.is_schedulable and not row.is_dedicated:
        return Styled(text, "red")
    return Styled(text, "" if row.freshness == "Fresh" else "yellow")


def _age(row: NodeRow) -> Cell:
    if row.report_age_seconds is None:
        return None
    seconds = int(row.report_age_seconds)
    text = f"{seconds}s" if seconds < 600 else f"{seconds // 60}m" if seconds < 36_000 else f"{seconds // 3600}h"
    return text if row.freshness == "Fresh" else Styled(text, "yellow")


def _bar(figure: float, most: float) -> str:
    return "#" * bar_length(figure, most, _BAR)


def _summary(snapshot: ClusterSnapshot, rows: list[NodeRow]) -> dict[str, Any]:
    by_name = {row.name: row for row in rows}
    nodes = list(snapshot.fleet.by_names(by_name))
    held = cpu_spread(nodes, snapshot.parameters)
    sandboxes = spread_of(nodes, snapshot.parameters, lambda node: node.account.sandboxes)
    accounted = spread_of(nodes, snapshot.parameters, lambda node: by_name[node.facts.name].load_fraction)
    counts = [row.sandboxes for row in rows]
    return {
        "nodes": len(rows),
        "schedulable": sum(row.is_schedulable for row in rows),
        "dedicated": sum(row.is_dedicated for row in rows),
        "spare": sum(row.is_spare for row in rows),
        "sandboxes": sum(counts),
        "warm": sum(row.warm for row in rows),
        "unconfirmed": sum(row.unconfirmed_count for row in rows),
        "mostSandboxes": max(counts, default=0),
        "cvSandboxes": round(sandboxes.cv, 4),
        "cvAccounted": round(accounted.cv, 4),
        "maxOverMeanAccounted": round(accounted.max_over_mean, 4),
        "cvHeld": round(held.cv, 4),
        "maxOverMeanHeld": round(held.max_over_mean, 4),
    }


def _summary_line(snapshot: ClusterSnapshot, rows: list[NodeRow]) -> str:
    found = _summary(snapshot, rows)
    working = found["schedulable"] + found["dedicated"]
    dedicated = f" ({found['dedicated']} with a toleration)" if found["dedicated"] else ""
    spare = f", {found['spare']} spare" if found["spare"] else ""
    return (
        f"{counted(found['nodes'], 'node')}, {working} schedulable{dedicated}{spare}; "
        f"{counted(found['sandboxes'], 'Sandbox', 'Sandboxes')}, at most {found['mostSandboxes']} on a node, "
        f"CV {found['cvSandboxes']:.3f}; share of CPU occupied: "
        f"CV {found['cvHeld']:.3f}, max/mean {found['maxOverMeanHeld']:.2f}"
    ) + (f"; {counted(found['warm'], 'warm Pod')}" if found["warm"] else "")


def _flags_line(snapshot: ClusterSnapshot) -> str:
    parameters = snapshot.parameters
    k = "all" if parameters.sample_size is None else parameters.sample_size
    line = (
        f"{parameters.mode.value} mode, K={k} ({parameters.sampler.value}), R={parameters.overcommit_percent}%, "
        f"alpha={parameters.alpha_percent}%"
    )
    if parameters.target_load_percent:
        line += f", target load {parameters.target_load_percent}%"
    if parameters.has_ceiling(CPU):
        line += f", CPU ceiling {parameters.cpu_ceiling_percent}%"
    return line


def _entry(row: NodeRow) -> dict[str, Any]:

    def amounts(amount: Resources | None) -> dict[str, str] | None:
        if amount is None:
            return None
        return {"cpu": format_cpu(amount.cpu_millicores), "memory": format_bytes(amount.memory_bytes)}

    age = row.report_age_seconds
    return {
        "name": row.name,
        "schedulable": row.is_schedulable,
        "reason": row.reason,
        "dedicated": row.is_dedicated,
        "spare": row.is_spare,
        "allocatable": {**(amounts(row.allocatable) or {}), "pods": row.allocatable_pods},
        "overcommitPercent": row.overcommit_percent,
        "reported": amounts(row.reported),
        "used": amounts(row.used),
        "accounted": amounts(row.accounted),
        "requested": amounts(row.requested),
        "unconfirmed": {**(amounts(row.unconfirmed) or {}), "count": row.unconfirmed_count},
        "inProgress": row.in_progress,
        "sandboxes": row.sandboxes,
        "starting": row.starting,
        "warm": {"count": row.warm, "cpu": format_cpu(row.warm_cpu_millicores)},
        "pods": row.pods,
        "reportAgeSeconds": None if age is None else round(age, 1),
        "freshness": row.freshness.value,
        "score": None if row.score is None else round(row.score, 6),
        "rejection": row.rejection,
    }
