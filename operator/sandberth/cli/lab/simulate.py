"""`sandberth simulate`: compares accounting modes and settings without a cluster."""

import json
from collections.abc import Callable
from dataclasses import replace
from enum import StrEnum
from importlib.util import find_spec
from pathlib import Path
from typing import Annotated, Any

import typer
lazy from rich.console import Console
lazy from rich.table import Table

from sandberth.cli.common.outcome import interruptible
from sandberth.cli.common.output import TableOrJson
from sandberth.core.errors import SandberthError
from sandberth.core.placement.sampling import Sampler
from sandberth.core.wording import counted
from sandberth.lab.bench.parameters import Arrivals
from sandberth.lab.sim import options
from sandberth.lab.sim.distributions import parse_times
from sandberth.lab.sim.traces import CPU_FIELD, MAX_FILE_MIB, read_traces
from sandberth.reporter.settings import ReportPhase
lazy from sandberth.lab.sim import cpu, memory, text
lazy from sandberth.lab.sim.plot import save_plot
lazy from sandberth.lab.sim.progress import progress_bar
lazy from sandberth.lab.sim.runs import as_json, run_all
lazy from sandberth.lab.sim.scenarios import SCENARIOS
lazy from sandberth.lab.sim.settings import SimulationSettings
lazy from sandberth.lab.sim.text import WIDTH

_WORK = "Workload"
_NODES = "Nodes and reports"
_OPERATOR = "The operator"
_POOL = "Warm pool"
_IMAGES = "Images"
_MEMORY = "Scenario memory"
_CPU = "Scenario cpu"
_RESULT = "Runs and output"


class ScenarioName(StrEnum):
    ARTICLE = "article"
    BENCHMARK = "BenchmarkPlacementDistribution"
    NO_REPORTS = "no-reports"
    STORM = "storm"
    CHURN = "churn"
    UNEQUAL = "unequal"
    BURST = "burst"
    CHAOS = "chaos"
    EVALUATION = "evaluation"
    DAY = "day"
    MEMORY = "memory"
    CPU = "cpu"


# The scenarios that replay traces, each with the options that only a replay has.
_REPLAY_OPTIONS = {
    ScenarioName.MEMORY: ("traces", "memory", "memory_scale", "memory_idle", "memory_ceiling", "node_memory"),
    ScenarioName.CPU: ("traces", "workload", "cpu_ceiling"),
}


def _option(panel: str, text: str, **limits: Any) -> Any:
    return typer.Option(help=text, rich_help_panel=panel, show_default=False, **limits)


def simulate(
    call: typer.Context,
    *,
    scenario: Annotated[
        ScenarioName, typer.Option(metavar="NAME", help="Sets the defaults of all other options; see above.")
    ] = ScenarioName.ARTICLE,
    duration: Annotated[
        float | None, _option(_WORK, "Seconds of a run. (default: 25)", min=0.1, max=options.MAX_RUN_SECONDS)
    ] = None,
    rate: Annotated[str | None, _option(_WORK, "Sandboxes per second: 20, or 2/node. (default: 20)")] = None,
    arrivals: Annotated[Arrivals | None, _option(_WORK, "Arrival pattern. (default: even)")] = None,
    daily: Annotated[
        bool | None, _option(_WORK, "The rate peaks at noon and is a fifth at midnight; runs begin at 08:00. (no)")
    ] = None,
    burst: Annotated[
        int | None,
        _option(_WORK, "Sandboxes at the start, in place of a rate (give --rate to have both).", min=0, max=5_000_000),
    ] = None,
    burst_seconds: Annotated[
        float | None, _option(_WORK, "Duration of the burst in seconds. (default: 1)", min=0, max=86_400)
    ] = None,
    sandbox_cpu: Annotated[
        str | None, _option(_WORK, "CPUs of a sandbox; a list is sampled uniformly: 1,2,4. (default: 1)")
    ] = None,
    lifetime: Annotated[str | None, _option(_WORK, "Time until a sandbox is deleted; 0 = never. (default: 0)")] = None,
    max_lifetime: Annotated[
        float | None, _option(_WORK, "Seconds after which any sandbox is deleted. (day: 28800)", min=0.001, max=1e6)
    ] = None,
    self_exit: Annotated[
        float | None, _option(_WORK, "Share of the sandboxes that end by themselves before that.", min=0, max=1)
    ] = None,
    create_latency: Annotated[
        str | None, _option(_WORK, "Time from a create to its response; deletes take as long. (default: 0.001)")
    ] = None,
    usage_ratio: Annotated[
        float | None, _option(_WORK, "Share of its CPU that a sandbox really uses. (default: 1)", min=0, max=100)
    ] = None,
    nodes: Annotated[int | None, _option(_NODES, "Number of nodes. (default: 10)", min=1, max=100_000)] = None,
    autoscaler: Annotated[
        bool | None,
        _option(_NODES, "Add nodes for waiting sandboxes, up to --nodes, and remove empty ones. (default: no)"),
    ] = None,
    node_cpu: Annotated[
        str | None, _option(_NODES, "CPUs of a node; several are repeated over the nodes. (default: 192)")
    ] = None,
    noise: Annotated[
        int | None, _option(_NODES, "CPUs of other pods on a node, at most. (default: 4)", min=0, max=10_000)
    ] = None,
    heartbeat: Annotated[
        str | None, _option(_NODES, "Time between two reports of a node, or none. (default: 20)")
    ] = None,
    heartbeat_phase: Annotated[
        ReportPhase | None, _option(_NODES, "Whether all nodes report at once. (default: sync)")
    ] = None,
    report_loss: Annotated[float | None, _option(_NODES, "Share of the reports that are lost.", min=0, max=1)] = None,
    report_delay: Annotated[str | None, _option(_NODES, "Time from a snapshot to its arrival. (default: 0)")] = None,
    node_failures: Annotated[
        int | None, _option(_NODES, "Nodes that fail in a run, each once, at any time.", min=0, max=100_000)
    ] = None,
    failure_detection: Annotated[
        float | None, _option(_NODES, "Seconds until a node failure is detected. (40)", min=0, max=86_400)
    ] = None,
    node_repair: Annotated[
        float | None, _option(_NODES, "Seconds from then until the node is back, empty. (60)", min=0, max=86_400)
    ] = None,
    accounting: Annotated[
        str,
        _option(_OPERATOR, "Accounting modes: metrics, in-progress, optimistic, reconciled, or all. (default: all)"),
    ] = "all",
    sample_size: Annotated[str | None, _option(_OPERATOR, "Nodes compared for a placement (K), or all. (3)")] = None,
    overcommit: Annotated[int | None, _option(_OPERATOR, "R in percent. (400)", min=1, max=10_000)] = None,
    alpha: Annotated[int | None, _option(_OPERATOR, "Weight of the usage in percent. (50)", min=0, max=10_000)] = None,
    sampler: Annotated[Sampler | None, _option(_OPERATOR, "How the K nodes are picked. (default: uniform)")] = None,
    projected_usage: Annotated[
        bool | None,
        _option(_OPERATOR, "Project the usage between two reports. (default: no)"),
    ] = None,
    target_load: Annotated[
        int | None,
        _option(_OPERATOR, "Target load in percent; --autoscaler compares it with 0. (0, day: 75)", min=0, max=100),
    ] = None,
    too_many_starting: Annotated[
        bool | None, _option(_OPERATOR, "Cap the sandboxes that start on a node at once. (no)")
    ] = None,
    max_starting: Annotated[
        int | None, _option(_OPERATOR, "Maximum starting sandboxes per node. (3)", min=1, max=1_000_000)
    ] = None,
    exit_watch_delay: Annotated[
        str | None,
        _option(_OPERATOR, "Time until the operator sees a Pod change; none: it has no watch. (0.2)"),
    ] = None,
    replicas: Annotated[int | None, _option(_OPERATOR, "Active operators, each with a ledger.", min=1, max=100)] = None,
    share_delay: Annotated[
        str | None,
        _option(_OPERATOR, "Time until an operator sees another's placements; none: only through reports. (none)"),
    ] = None,
    pool: Annotated[
        int | None,
        _option(_POOL, "Ready Pods of the first --sandbox-cpu size; 0 shows the cold start times.", min=0, max=10_000),
    ] = None,
    claim_latency: Annotated[
        str | None, _option(_POOL, "Time of a warm start; a cold one takes --create-latency. (0.015)")
    ] = None,
    images: Annotated[
        int | None,
        _option(
            _IMAGES, "Number of images of 2 GB; a node keeps 60. (default: 0, evaluation: 400)", min=0, max=100_000
        ),
    ] = None,
    group_size: Annotated[
        int | None,
        _option(_WORK, "Sandboxes that arrive together and share an image. (default: 1)", min=1, max=10_000),
    ] = None,
    pull_seconds: Annotated[
        float | None, _option(_IMAGES, "Seconds for a pull; a node pulls one image at a time. (20)", min=0, max=3600)
    ] = None,
    image_locality: Annotated[
        bool | None, _option(_IMAGES, "Prefer nodes that have the image or are pulling it. (compare both)")
    ] = None,
    traces: Annotated[
        Path | None,
        _option(
            _WORK,
            f"JSON file of at most {MAX_FILE_MIB} MiB: a list of runs, each with a list of its usage in each second. "
            'The scenario memory reads "mib"; cpu reads "cores", and limits an agent to one. (built-in coding agents)',
        ),
    ] = None,
    memory: Annotated[
        str | None, _option(_MEMORY, "Sizes to compare, each SIZE or RESERVED-LIMIT. (512Mi,2Gi,512Mi-4Gi)")
    ] = None,
    memory_scale: Annotated[str | None, _option(_MEMORY, "Factor on the memory use of all traces. (1)")] = None,
    memory_idle: Annotated[
        int | None, _option(_MEMORY, "Seconds for which a Sandbox idles before it works. (0)", min=0, max=3600)
    ] = None,
    memory_ceiling: Annotated[
        int | None, _option(_MEMORY, "Memory ceiling in percent; 0 is off. (80)", min=0, max=100)
    ] = None,
    node_memory: Annotated[str | None, _option(_MEMORY, "Memory of a node. (32Gi)")] = None,
    workload: Annotated[str | None, _option(_CPU, "Workloads to run, such as mixed,backlog; see above. (all)")] = None,
    cpu_ceiling: Annotated[
        int | None, _option(_CPU, "CPU ceiling in percent, which is compared with none. (100)", min=1, max=100)
    ] = None,
    measure_after: Annotated[
        str | None, _option(_RESULT, "Measure each second from here and average; end: once, at the end. (default: end)")
    ] = None,
    seed: Annotated[int, typer.Option(help="Seed of everything random.", rich_help_panel=_RESULT, min=0)] = 0,
    repeat: Annotated[
        int, typer.Option(help="Runs, each with another workload.", rich_help_panel=_RESULT, min=1, max=100_000)
    ] = 1,
    workers: Annotated[
        int | None, _option(_RESULT, "Processes; the result does not depend on them. (one per core)", min=1, max=1024)
    ] = None,
    output: Annotated[TableOrJson, typer.Option(rich_help_panel=_RESULT)] = TableOrJson.TABLE,
    plot: Annotated[Path | None, _option(_RESULT, "A plot of the first run: FILE.png or FILE.svg.")] = None,
) -> None:
    """Simulate placement without a cluster.

    The production code runs in virtual time, so the same seed gives the same result on any machine.

    Scenarios: article or BenchmarkPlacementDistribution (default: 500 sandboxes in 25 s on 10 nodes, reports at 20 s),
    no-reports, burst (500 within a second), churn (they come and go), storm (churn with slow creates, late and lost
    reports), unequal (nodes of 48 to 192 CPUs), chaos (two operators, failing nodes, everything at once), evaluation
    (groups of 8 sandboxes from 400 large images, without and with image locality), day (an autoscaler, without and
    with a target load), memory (an endless backlog of coding agents on 10 nodes of 16 CPUs, with several memory sizes;
    the built-in agents have the quantiles of the AgentCgroup study), cpu (how much jobs are slowed on 12 nodes of 16
    CPUs, as Sandboxes without and with the CPU ceiling, and as plain Pods).

    Workloads of the scenario cpu: mixed (agents and builds), one-namespace (the same in one namespace), hidden-load
    (load that no request shows), waves (of builds, among agents) and look-alike (heavy and light agents of one size)
    arrive during --duration. backlog (builds), first-burst (agents) and short-idle (idle jobs of about 12 s) arrive
    at once.

    Times are in seconds: X, A-B (uniform), exp:X (mean X) or lognormal:X,S (median X, sigma S).

    Measures: CV of allocated/capacity is fairer than CV of counts, because an exact balancer also
    levels what else runs on a node. Each accounting mode runs separately on the same workload. undercount: how often a
    mode counted less on a node than its Pods occupied or might still occupy; overcount: the most CPU it ever counted
    too much.

    Example: sandberth simulate --scenario storm --accounting optimistic,reconciled --repeat 5

    Example: sandberth simulate --rate 5 --arrivals poisson --create-latency 2 --pool 15

    Example: sandberth simulate --scenario evaluation

    Example: sandberth simulate --scenario memory --memory 6Gi,512Mi-8Gi --memory-scale 3

    Example: sandberth simulate --scenario cpu --workload backlog,first-burst
    """
    given = {
        "duration": duration,
        "arrivals": arrivals and arrivals.value,
        "burst": burst,
        "burst_seconds": burst_seconds,
        "self_exit": self_exit,
        "usage_ratio": usage_ratio,
        "nodes": nodes,
        "noise": noise,
        "heartbeat_phase": heartbeat_phase and heartbeat_phase.value,
        "report_loss": report_loss,
        "node_failures": node_failures,
        "failure_detection": failure_detection,
        "node_repair": node_repair,
        "overcommit": overcommit,
        "alpha": alpha,
        "sampler": sampler,
        "projected_usage": projected_usage,
        "too_many_starting": too_many_starting,
        "max_starting": max_starting,
        "replicas": replicas,
        "pool": pool,
        "images": images,
        "group_size": group_size,
        "pull_seconds": pull_seconds,
        "image_locality": image_locality,
        "daily": daily,
        "max_lifetime": max_lifetime,
        "autoscaler": autoscaler,
        "target_load": target_load,
    }
    changes = _without_none(given)
    if burst and rate is None:
        changes |= {"rate": 0.0, "rate_is_per_node": False}
    parsers: list[tuple[str, str | None, Callable[[str], dict[str, Any]]]] = [
        ("rate", rate, lambda text: dict(zip(("rate", "rate_is_per_node"), options.rate(text), strict=True))),
        ("sandbox-cpu", sandbox_cpu, lambda text: {"sandbox_cpu": options.sizes(text)}),
        ("node-cpu", node_cpu, lambda text: {"node_cpu": options.sizes(text)}),
        ("lifetime", lifetime, lambda text: {"lifetime": parse_times(text)}),
        ("create-latency", create_latency, lambda text: {"create_latency": parse_times(text)}),
        ("claim-latency", claim_latency, lambda text: {"claim_latency": parse_times(text)}),
        ("report-delay", report_delay, lambda text: {"report_delay": parse_times(text)}),
        ("heartbeat", heartbeat, lambda text: {"heartbeat": options.period_or_none(text)}),
        ("exit-watch-delay", exit_watch_delay, lambda text: {"exit_watch_delay": options.times_or_none(text)}),
        ("share-delay", share_delay, lambda text: {"share_delay": options.times_or_none(text)}),
        ("sample-size", sample_size, lambda text: {"sample_size": options.sample_size(text)}),
        ("measure-after", measure_after, lambda text: {"measure_after": options.seconds_or_end(text)}),
        ("accounting", accounting, lambda text: {"accounting": options.modes(text)}),
    ]
    for name, written, parse in parsers:
        changes |= _parsed(name, written, parse) or {}
    if not _is_given(call, "accounting"):
        del changes["accounting"]  # Without --accounting, the scenario decides which accounting modes are compared.
    changes |= {"seed": seed, "repeat": repeat}
    _check_replay_options(call, scenario)
    if scenario is ScenarioName.MEMORY:
        memory_changes = {
            "traces": _parsed("traces", traces, read_traces),
            "sizes": _parsed("memory", memory, options.memory_sizes),
            "scale": _parsed("memory-scale", memory_scale, options.factor),
            "idle_seconds": memory_idle,
            "ceiling_percent": memory_ceiling,
            "node_bytes": _parsed("node-memory", node_memory, options.memory_bytes),
        }
        _replay_memory(changes, _without_none(memory_changes), output)
    elif scenario is ScenarioName.CPU:
        cpu_changes = {
            "traces": _parsed("traces", traces, lambda path: read_traces(path, CPU_FIELD)),
            "workloads": _parsed("workload", workload, options.cpu_workloads),
            "ceiling_percent": cpu_ceiling,
        }
        _replay_cpu(changes, _without_none(cpu_changes), output)
    else:
        _check_plot(plot)
        _simulate(scenario.value, changes, workers, output, plot)


def _parsed(name: str, value: Any, parse: Callable[[Any], Any]) -> Any:
    try:
        return None if value is None else parse(value)
    except ValueError as error:
        raise typer.BadParameter(str(error), param_hint=f"'--{name}'") from error


def _without_none(values: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in values.items() if value is not None}


def _is_given(call: typer.Context, name: str) -> bool:
    source = call.get_parameter_source(name)
    return source is not None and source.name != "DEFAULT"


def _check_replay_options(call: typer.Context, scenario: ScenarioName) -> None:
    """Reject the options of a replay in other scenarios, and those that a replay would ignore."""
    shared = {ScenarioName.MEMORY: memory.SHARED_SETTINGS, ScenarioName.CPU: cpu.SHARED_SETTINGS}
    for name in call.params:
        owners = [owner for owner, names in _REPLAY_OPTIONS.items() if name in names]
        if scenario in owners or not _is_given(call, name):
            continue
        hint = f"'--{name.replace('_', '-')}'"
        if owners:
            raise typer.BadParameter(f"needs --scenario {' or '.join(owners)}", param_hint=hint)
        if scenario in shared and name not in {"scenario", "output", *shared[scenario]}:
            raise typer.BadParameter(f"has no effect in the scenario {scenario}; leave it out", param_hint=hint)


def _replay_memory(changes: dict[str, Any], memory_changes: dict[str, Any], output: TableOrJson) -> None:
    settings = replace(SCENARIOS[ScenarioName.MEMORY], **changes)
    replay = memory.MemorySettings(**memory_changes)
    if any(size.reserved_bytes > replay.node_bytes for size in replay.sizes):
        raise typer.BadParameter("reserves more than a node has; raise --node-memory", param_hint="'--memory'")
    with interruptible(), progress_bar(ScenarioName.MEMORY) as progress:
        replays = memory.replay_all(settings, replay, progress)
    if output is TableOrJson.JSON:
        results = {
            "parameters": memory.parameters_as_json(settings, replay),
            "runs": settings.repeat,
            "replays": replays,
        }
        typer.echo(json.dumps(results, indent=2))
    else:
        _print_table(text.memory_table(replays), text.MEMORY_LEGEND)


def _replay_cpu(changes: dict[str, Any], cpu_changes: dict[str, Any], output: TableOrJson) -> None:
    settings = replace(SCENARIOS[ScenarioName.CPU], **changes)
    replay = cpu.CpuSettings(**cpu_changes)
    if settings.overcommit < 100:  # A build might fit on no node, and the run would never end.
        raise typer.BadParameter("must be at least 100 in the scenario cpu", param_hint="'--overcommit'")
    with interruptible(), progress_bar(ScenarioName.CPU) as progress:
        replays = cpu.replay_all(settings, replay, progress)
    if output is TableOrJson.JSON:
        results = {"parameters": cpu.parameters_as_json(settings, replay), "runs": settings.repeat, "replays": replays}
        typer.echo(json.dumps(results, indent=2))
    else:
        _print_table(text.cpu_table(replays), text.CPU_LEGEND)


def _simulate(
    scenario: str, changes: dict[str, Any], workers: int | None, output: TableOrJson, plot: Path | None
) -> None:

    settings = replace(SCENARIOS[scenario], **changes)
    if settings.measure_after is not None and settings.measure_after > settings.duration:
        raise typer.BadParameter("is later than the end of a run", param_hint="'--measure-after'")
    if settings.burst and settings.burst_seconds > settings.duration:
        raise typer.BadParameter("is longer than a run", param_hint="'--burst-seconds'")
    if settings.pool is not None and settings.replicas > 1:
        raise typer.BadParameter("needs one operator; add --replicas 1", param_hint="'--pool'")
    if settings.pool is None and "claim_latency" in changes:
        raise typer.BadParameter("has no effect without a pool; add --pool", param_hint="'--claim-latency'")
    _check_images(settings, changes)
    if settings.autoscaler and (settings.pool is not None or settings.images or settings.node_failures):
        raise typer.BadParameter("an autoscaler cannot be simulated with --pool, --images or --node-failures")
    runs = settings.repeat * len(settings.accounting) * len(settings.variants)
    with interruptible(), progress_bar(f"{scenario}, {counted(runs, 'run')}") as progress:
        outcomes = run_all(settings, workers, progress)
    results = as_json(settings, outcomes)
    if output is TableOrJson.JSON:
        typer.echo(json.dumps(results, indent=2))
    else:
        _print(results)
    if plot is not None:
        try:
            save_plot(settings, outcomes, plot)
        except OSError as error:
            raise SandberthError(f"--plot: {error}") from error
        typer.echo(f"picture: {plot}", err=True)


def _print(results: dict[str, Any]) -> None:
    tables = [(text.table(results["results"], results["runs"]), text.LEGEND)]
    if "pool" in results["parameters"]:
        tables.append((text.pool_table(results["results"]), text.POOL_LEGEND))
    if "images" in results["parameters"]:
        tables.append((text.image_table(results["results"]), text.IMAGE_LEGEND))
    if "autoscaler" in results["parameters"]:
        tables = [(text.autoscaler_table(results["results"]), text.AUTOSCALER_LEGEND)]
    else:
        typer.echo(text.histograms(results["results"]))
    for table, legend in tables:
        typer.echo("")
        _print_table(table, legend)


def _print_table(table: Table, legend: str) -> None:
    Console(highlight=False, width=WIDTH).print(table)
    typer.echo(f"\n{legend}")


def _check_images(settings: SimulationSettings, changes: dict[str, Any]) -> None:
    """Reject image options without images, and settings that the simulator cannot combine with images."""
    if settings.images:
        conflicts = {
            "a warm pool; leave out --pool": settings.pool is not None,
            "several operators; use --replicas 1": settings.replicas > 1,
            "node failures; use --node-failures 0": settings.node_failures > 0,
            "an operator that does not watch Pods; use --exit-watch-delay 0.2": settings.exit_watch_delay is None,
        }
        for conflict in filter(conflicts.get, conflicts):
            raise typer.BadParameter(f"images cannot be simulated with {conflict}")
        return
    for name in ("pull_seconds", "image_locality"):
        if name in changes:
            raise typer.BadParameter("needs images; add --images 400", param_hint=f"'--{name.replace('_', '-')}'")


def _check_plot(path: Path | None) -> None:
    """Check before a long run that the plot can be written."""
    if path is None:
        return
    if path.suffix not in {".png", ".svg"}:
        raise typer.BadParameter("must end in .png or .svg", param_hint="'--plot'")
    if not path.parent.is_dir():
        raise SandberthError(f"--plot: there is no folder {path.parent}")
    if find_spec("matplotlib") is None:
        raise SandberthError("--plot needs matplotlib: pip install 'sandberth[plot]'")
