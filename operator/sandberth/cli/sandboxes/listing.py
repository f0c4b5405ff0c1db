"""`sandberth list`: lists Sandboxes with their state and the reason for it."""

from collections.abc import Collection, Iterable, Mapping
from dataclasses import replace
from datetime import UTC, datetime
from typing import Annotated, Any

import typer

from sandberth.cli.common.amounts import readable_cpu, readable_memory
from sandberth.cli.common.conditions import condition_of
from sandberth.cli.common.output import Cell, Column, Output, OutputOption, Styled, print_answer
from sandberth.cli.common.question import AllNamespaces, Context, Kubeconfig, Namespace, ask
from sandberth.kube import names
from sandberth.kube.api.client import Client
from sandberth.kube.api.listing import list_objects
from sandberth.kube.api.paths import sandbox_path
from sandberth.kube.names import ENDING_PHASES, Phase, SandboxCondition
from sandberth.kube.newfields import MEMORY_LIMIT

QUALIFIED = f"sandbox.{names.GROUP}/"  # The prefix of names in `-o name` output, as in kubectl.
_KINDS = {"sandbox", "sandboxes", f"sandbox.{names.GROUP}", f"sandboxes.{names.GROUP}"}
_RESULT_COLUMNS = (Column("EXIT CODE", is_number=True, is_wide=True), Column("OOM KILLED", is_wide=True))
_COLUMNS = (
    Column("NAME"),
    Column("PHASE"),
    Column("NODE"),
    Column("READY"),
    Column("CPU", is_number=True),
    Column("MEMORY", is_number=True),
    Column("AGE"),
    Column("REASON"),
    Column("RESTARTS", is_number=True, is_wide=True),
    Column("POD IP", is_wide=True),
    Column("SCORE", is_number=True, is_wide=True),
    Column("MEMORY LIMIT", is_number=True, is_wide=True),
    *_RESULT_COLUMNS,
    Column("MESSAGE", folds=True, is_wide=True),
)
_PHASE_STYLES: dict[str, str] = {
    Phase.PENDING: "yellow",
    Phase.STARTING: "cyan",
    Phase.RUNNING: "green",
    Phase.SUCCEEDED: "dim",
    Phase.FAILED: "red",
    Phase.TERMINATING: "magenta",
}
_UNITS = (("d", 86_400), ("h", 3_600), ("m", 60), ("s", 1))


def list_sandboxes(
    *,
    selector: Annotated[
        str | None, typer.Option("--selector", "-l", help="Label selector, as kubectl takes it: app=x,tier!=y.")
    ] = None,
    phase: Annotated[
        list[Phase] | None, typer.Option("--phase", case_sensitive=False, help="Phases to show; may be repeated.")
    ] = None,
    node: Annotated[list[str] | None, typer.Option("--node", help="Nodes to show; may be repeated.")] = None,
    output: OutputOption = Output.TABLE,
    namespace: Namespace = None,
    all_namespaces: AllNamespaces = False,
    kubeconfig: Kubeconfig = None,
    context: Context = None,
) -> None:
    """List Sandboxes with their state and its reason.

    Example: sandberth list --all-namespaces --phase Pending --output wide
    """

    async def question(client: Client) -> tuple[str, list[dict[str, Any]]]:
        where = "" if all_namespaces else namespace or client.access.namespace
        return where, await list_objects(client, sandbox_path(where), {"labelSelector": selector} if selector else None)

    where, found = ask(kubeconfig, context, question)
    shown = [sandbox for sandbox in found if is_asked_for(sandbox, phase, node)]
    for sandbox in shown:
        sandbox["metadata"].pop("managedFields", None)
    if not shown and output in {Output.TABLE, Output.WIDE}:
        narrowed = " that match" if selector or phase or node else ""
        place = f"namespace {where}" if where else "any namespace"
        typer.echo(f"there are no Sandboxes{narrowed} in {place}", err=True)
        return
    columns = _columns_for(shown)
    print_answer(
        output,
        (Column("NAMESPACE"), *columns) if all_namespaces else columns,
        [row(sandbox, datetime.now(UTC), with_namespace=all_namespaces) for sandbox in shown],
        {"apiVersion": "v1", "kind": "List", "metadata": {"resourceVersion": ""}, "items": shown},
        [f"{QUALIFIED}{sandbox['metadata']['name']}" for sandbox in shown],
    )


def _columns_for(sandboxes: Iterable[Mapping[str, Any]]) -> tuple[Column, ...]:
    """Show the programs' results even without `--output wide`, if there are any."""
    statuses = (sandbox.get("status") or {} for sandbox in sandboxes)
    if not any("exitCode" in status or "oomKilled" in status for status in statuses):
        return _COLUMNS
    return tuple(replace(column, is_wide=False) if column in _RESULT_COLUMNS else column for column in _COLUMNS)


def name_of(words: list[str], command: str = "") -> str:
    """Return the name in `NAME`, `sandbox/NAME` or `sandbox NAME`. Raises BadParameter for anything else."""
    parts = words[0].split("/") if len(words) == 1 else words
    if len(parts) == 1 and parts[0]:
        return parts[0]
    if len(parts) == 2 and parts[0].lower() in _KINDS and parts[1] and "/" not in parts[1]:
        return parts[1]
    problem = f"{' '.join(words)!r} is not NAME, sandbox/NAME or sandbox NAME"
    if len(words) == 1 and len(parts) == 2 and all(parts):
        namespace, name = parts
        problem += f"; if {namespace} is its namespace, write `{command}{name} -n {namespace}`"
    raise typer.BadParameter(problem)


def is_asked_for(sandbox: Mapping[str, Any], phases: Collection[Phase] | None, nodes: Collection[str] | None) -> bool:
    """Return whether a Sandbox is in one of the phases and on one of the nodes; an empty filter matches all."""
    status = sandbox.get("status") or {}
    return (not phases or (status.get("phase") or Phase.PENDING) in phases) and (
        not nodes or status.get("nodeName") in nodes
    )


def row(sandbox: Mapping[str, Any], now: datetime, *, with_namespace: bool = False) -> tuple[Cell, ...]:
    metadata = sandbox["metadata"]
    status = sandbox.get("status") or {}
    size = status.get("resources") or {}
    limit = MEMORY_LIMIT.value_in(sandbox.get("spec") or {})
    decision = status.get("placement") or {}
    ready = condition_of(sandbox, "Ready").get("status")
    cause = reason_condition(sandbox)
    cells = (
        metadata["name"],
        Styled(phase, _PHASE_STYLES.get(phase, "")) if (phase := status.get("phase")) else None,
        _text(status.get("nodeName")),
        _text(ready),
        readable_cpu(size["cpu"]) if "cpu" in size else None,
        readable_memory(size["memory"]) if "memory" in size else None,
        age(metadata.get("creationTimestamp"), now),
        _text(cause.get("reason")),
        str(status.get("restarts") or 0),
        _text(status.get("podIP")),
        None if decision.get("score") is None else f"{decision['score']:.4g}",
        None if limit is None else readable_memory(str(limit)),
        _text(status.get("exitCode")),
        "true" if status.get("oomKilled") else None,
        _text(cause.get("message")),
    )
    return (metadata.get("namespace", ""), *cells) if with_namespace else cells


def reason_condition(sandbox: Mapping[str, Any]) -> Mapping[str, Any]:
    """Return the condition that explains a Sandbox's present state, whatever the order of its conditions."""
    kinds = [SandboxCondition.FINISHED, SandboxCondition.PLACED, SandboxCondition.READY]
    if (sandbox.get("status") or {}).get("phase") in ENDING_PHASES:
        kinds.remove(SandboxCondition.PLACED)
    conditions = (condition_of(sandbox, kind) for kind in kinds)
    return next((item for item in conditions if item and item.get("reason") != "Placed"), {})


def state_text(sandbox: Mapping[str, Any]) -> str:
    """Return the phase, reason and message of a Sandbox as one string: `Pending, NoEligibleNode: ...`."""
    cause = reason_condition(sandbox)
    phase = (sandbox.get("status") or {}).get("phase") or "not seen by the operator yet"
    reason = cause.get("reason")
    message = cause.get("message")
    return f"{phase}{f', {reason}' if reason and reason != phase else ''}{f': {message}' if message else ''}"


def age(timestamp: str | None, now: datetime) -> str | None:
    """Return the time since an instant, as kubectl writes it: 45s, 3m20s, 5h, 12d; None if there is none."""
    if timestamp is None:
        return None
    return duration_text((now - datetime.fromisoformat(timestamp)).total_seconds())


def duration_text(seconds: float) -> str:
    """Format a duration such as 45s, 3m20s or 12d. A second unit is added only if the first is below 10."""
    rest = max(0, int(seconds))
    if rest < 120:
        return f"{rest}s"
    at = next(place for place, (_, size) in enumerate(_UNITS) if rest >= size)
    unit, size = _UNITS[at]
    whole, rest = divmod(rest, size)
    smaller, smaller_size = _UNITS[at + 1]
    more = f"{rest // smaller_size}{smaller}" if whole < 10 and rest >= smaller_size else ""
    return f"{whole}{unit}{more}"


def _text(value: Any) -> str | None:
    return None if value is None else str(value)
