"""Estimates the placement of many identical Sandboxes on a cluster snapshot."""

from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from sandberth.control.sandboxes.memory import SandboxMemory
from sandberth.core.errors import SandberthError
from sandberth.core.fit import Requirements
from sandberth.core.placement import evaluate_all
from sandberth.inspection.forecast import Forecast, forecast
from sandberth.inspection.manifest import in_namespace
from sandberth.inspection.obstacles import Obstacle, obstacles
from sandberth.inspection.snapshot import ClusterSnapshot
from sandberth.kube.errors import ApiError
from sandberth.kube.paths import namespace_path, path_of
from sandberth.kube.sandbox import Sandbox
from sandberth.kube.template import scheduler_features


class NotRunnable(SandberthError):  # noqa: N818 - an answer, not a fault
    """No Sandbox like this one may run at all; the text says why."""


@dataclass(frozen=True, slots=True)
class Estimate:
    """`present` is how many Sandboxes each node has now, by name; `obstacles` is what stops the next one."""

    requirements: Requirements
    forecast: Forecast
    present: Mapping[str, int]
    obstacles: tuple[Obstacle, ...]
    notes: tuple[str, ...]


async def estimate(snapshot: ClusterSnapshot, sandbox: Sandbox, count: int) -> Estimate:
    """Place `count` Sandboxes like this one in the snapshot's ledger. Raises NotRunnable, ApiError or Unreachable."""
    sandbox = in_namespace(sandbox, snapshot.own_namespace)
    verdict = await snapshot.validator.of(sandbox, SandboxMemory(snapshot.now_s))
    requirements, parameters = verdict.requirements, snapshot.parameters
    if requirements is None:
        raise NotRunnable(f"no such Sandbox may run: {verdict.message}")
    present = {node.facts.name: node.account.sandboxes for node in snapshot.fleet.nodes.values()}
    found = forecast(
        snapshot.fleet, requirements, count, parameters=parameters, rng=snapshot.state.rng, now_s=snapshot.now_s
    )
    stops: list[Obstacle] = []
    if found.stopped is not None:
        _, rejected = evaluate_all(snapshot.fleet, requirements, parameters=parameters, now_s=snapshot.now_s)
        stops = obstacles(rejected, requirements, parameters)
    notes = [*_notes(snapshot, sandbox), *await _namespace_notes(snapshot, sandbox.namespace)]
    if unlisted := snapshot.fleet.unlisted(requirements.requests):
        notes.append(
            f"No node lists {', '.join(unlisted)}: these go to kube-scheduler, for a DRA driver or an autoscaler."
        )
    return Estimate(requirements, found, present, tuple(stops), tuple(notes))


def _notes(snapshot: ClusterSnapshot, sandbox: Sandbox) -> list[str]:
    notes = []
    under_way = snapshot.without_pod()
    if under_way:
        notes.append(f"Sandboxes that have no Pod yet: {under_way}. They may use the free capacity first.")
    features = scheduler_features(sandbox.spec)
    if features:
        notes.append(f"kube-scheduler makes the final decision on each of these Pods: {', '.join(features)}.")
    return notes


async def _namespace_notes(snapshot: ClusterSnapshot, namespace: str) -> list[str]:
    """Return warnings if there is no such namespace, or it has quotas, which the API server applies afterwards.

    Objects that the user may not read are skipped.
    """
    try:
        found = await snapshot.list(path_of("", "v1", "resourcequotas", namespace=namespace))
        if not found and await snapshot.state.api.get(namespace_path(namespace)) is None:
            return [f"There is no namespace {namespace}."]
    except ApiError as error:
        if error.status == HTTPStatus.FORBIDDEN:
            return []
        raise
    names = ", ".join(quota["metadata"]["name"] for quota in found)
    return [f"Namespace {namespace} has a ResourceQuota that is not counted here: {names}."] if names else []
