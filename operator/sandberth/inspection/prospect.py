"""What would become of many Sandboxes like one, on a cluster as it was seen."""

from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from sandberth.control.sandboxes.memory import SandboxMemory
from sandberth.core.errors import SandberthError
from sandberth.core.fit import Requirements
from sandberth.core.placement import evaluate_all
from sandberth.inspection.forecast import Forecast, forecast
from sandberth.inspection.look import Look
from sandberth.inspection.obstacles import Obstacle, obstacles
from sandberth.inspection.wish import in_namespace
from sandberth.kube.errors import ApiError
from sandberth.kube.paths import namespace_path, path_of
from sandberth.kube.sandbox import Sandbox
from sandberth.kube.template import scheduler_features


class NotRunnable(SandberthError):  # noqa: N818 - an answer, not a fault
    """No Sandbox like this one may run at all; the text says why."""


@dataclass(frozen=True, slots=True)
class Prospect:
    """`present` is how many Sandboxes each node has now, by name; `obstacles` is what stops the next one."""

    requirements: Requirements
    forecast: Forecast
    present: Mapping[str, int]
    obstacles: tuple[Obstacle, ...]
    notes: tuple[str, ...]


async def prospect(look: Look, sandbox: Sandbox, count: int) -> Prospect:
    """Place `count` Sandboxes like this one in the look's ledger. Raises NotRunnable, ApiError or Unreachable."""
    sandbox = in_namespace(sandbox, look.own_namespace)
    verdict = await look.validator.of(sandbox, SandboxMemory(look.now_s))
    requirements, parameters = verdict.requirements, look.parameters
    if requirements is None:
        raise NotRunnable(f"no such Sandbox may run: {verdict.message}")
    present = {node.facts.name: node.account.sandboxes for node in look.fleet.nodes.values()}
    found = forecast(look.fleet, requirements, count, parameters=parameters, rng=look.state.rng, now_s=look.now_s)
    stops: list[Obstacle] = []
    if found.stopped is not None:
        _, rejected = evaluate_all(look.fleet, requirements, parameters=parameters, now_s=look.now_s)
        stops = obstacles(rejected, requirements, parameters)
    notes = [*_notes(look, sandbox), *await _namespace_notes(look, sandbox.namespace)]
    if unlisted := look.fleet.unlisted(requirements.requests):
        notes.append(
            f"No node lists {', '.join(unlisted)}: these go to kube-scheduler, for a DRA driver or an autoscaler."
        )
    return Prospect(requirements, found, present, tuple(stops), tuple(notes))


def _notes(look: Look, sandbox: Sandbox) -> list[str]:
    notes = []
    under_way = look.without_pod()
    if under_way:
        notes.append(f"Sandboxes that have no Pod yet: {under_way}. Those among them that find room may take it first.")
    features = scheduler_features(sandbox.spec)
    if features:
        notes.append(f"kube-scheduler has the last word on each of these Pods: {', '.join(features)}.")
    return notes


async def _namespace_notes(look: Look, namespace: str) -> list[str]:
    """Return warnings where there is no such namespace, or it has quotas, which the API server applies afterwards.

    What the user may not read is not told.
    """
    try:
        found = await look.list(path_of("", "v1", "resourcequotas", namespace=namespace))
        if not found and await look.state.api.get(namespace_path(namespace)) is None:
            return [f"There is no namespace {namespace}."]
    except ApiError as error:
        if error.status == HTTPStatus.FORBIDDEN:
            return []
        raise
    names = ", ".join(quota["metadata"]["name"] for quota in found)
    return [f"Namespace {namespace} has a ResourceQuota that is not counted here: {names}."] if names else []
