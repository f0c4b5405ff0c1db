"""Estimates the placement of many identical Sandboxes on a cluster snapshot."""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from http import HTTPStatus

from pydantic import ValidationError

from sandberth.cli.inspection.analysis.ceilings import recorded_ceilings
from sandberth.cli.inspection.analysis.clustersnapshot import ClusterSnapshot
from sandberth.cli.inspection.analysis.forecast import Forecast, forecast
from sandberth.cli.inspection.analysis.obstacles import Obstacle, obstacles
from sandberth.cli.inspection.analysis.warmstarts import Starts, claim, end_warm_pods, give_way
from sandberth.core.errors import SandberthError
from sandberth.core.placement.bestofk import rank_all
from sandberth.core.placement.ceilings import active_ceilings
from sandberth.core.placement.fit import Requirements
from sandberth.kube.api.errors import ApiError
from sandberth.kube.api.paths import namespace_path, path_of
from sandberth.kube.manifest import in_namespace, is_only_a_size
from sandberth.kube.names import PlacedReason
from sandberth.kube.podbuilding.template import scheduler_features
from sandberth.kube.resources.sandbox import Sandbox


class NotRunnable(SandberthError):  # noqa: N818 - The exception reports a valid result, so its name omits Error.
    """The Sandbox fails validation, so it cannot run on any node. The message gives the reason."""


@dataclass(frozen=True, slots=True)
class WhatIfResult:
    """The result of `what-if`. `present` counts each node's Sandboxes; `obstacles` says why no more Sandboxes fit."""

    requirements: Requirements
    forecast: Forecast
    present: Mapping[str, int]
    obstacles: tuple[Obstacle, ...]
    notes: tuple[str, ...]
    starts: Starts
    giving_way: int  # The number of warm Pods that would be deleted to make room for the new Sandboxes.


async def estimate(snapshot: ClusterSnapshot, sandbox: Sandbox, count: int) -> WhatIfResult:
    """Place `count` copies of `sandbox` in the snapshot's ledger. Raises NotRunnable, ApiError or Unreachable."""
    sandbox = in_namespace(sandbox, snapshot.own_namespace)
    verdict = await snapshot.validate(sandbox)
    requirements = verdict.requirements
    parameters = snapshot.parameters
    if requirements is None:
        raise NotRunnable(f"no such Sandbox may run: {verdict.message}")
    present = {node.facts.name: node.account.sandboxes for node in snapshot.fleet.nodes.values()}
    warm = snapshot.state.warm
    if is_only_a_size(sandbox) and sandbox.namespace in warm.pools:
        starts = Starts(unknown_reason="a size alone cannot be compared with a pool; use --filename")
    else:
        starts = claim(snapshot, sandbox, requirements, count)
    giving_way = give_way(snapshot, sandbox, requirements, starts, count)
    cold = forecast(
        snapshot.fleet,
        requirements,
        count - starts.warm,
        parameters=parameters,
        rng=snapshot.state.rng,
        now_s=snapshot.now_s,
    )
    by_node = starts.by_node + Counter(cold.by_node)
    found = Forecast(count, starts.warm + cold.fit, starts.warm + cold.at_once, by_node, cold.stopped)
    stops: list[Obstacle] = []
    if found.stopped is not None:
        # Explain why no node fits as if unclaimed warm Pods were gone, because they would be deleted to make room.
        end_warm_pods(snapshot, (uid for uid in warm.pods if not warm.is_held(uid)))
        _, rejected = rank_all(snapshot.state.request(requirements))
        stops = obstacles(rejected, requirements, parameters, snapshot.now_s)
    notes = [*_notes(snapshot, sandbox), *await _namespace_notes(snapshot, sandbox.namespace)]
    notes += _ceiling_notes(snapshot, requirements)
    if unlisted := snapshot.fleet.unlisted_resources(requirements.requests):
        notes.append(
            f"No node lists {', '.join(unlisted)}: these go to kube-scheduler, for a DRA driver or an autoscaler."
        )
    return WhatIfResult(requirements, found, present, tuple(stops), tuple(notes), starts, giving_way)


def _notes(snapshot: ClusterSnapshot, sandbox: Sandbox) -> list[str]:
    notes = []
    if pending := snapshot.without_pod():
        notes.append(f"Sandboxes that have no Pod yet: {pending}. They may use the free capacity first.")
    if features := scheduler_features(sandbox.spec):
        notes.append(f"kube-scheduler makes the final decision on each of these Pods: {', '.join(features)}.")
    return notes


def _ceiling_notes(snapshot: ClusterSnapshot, requirements: Requirements) -> list[str]:
    """Warn if the result depends on learned usage, and quote the operator on a Sandbox that waits at a ceiling."""
    active = active_ceilings(snapshot.parameters)
    if not any(ceiling.resource.is_learned(requirements.profile) for ceiling in active):
        return []
    warning = (
        "The ceilings are checked against the last reports only. "
        "The operator also remembers earlier usage, so it may admit more or fewer."
    )
    for cached in snapshot.state.stores.sandboxes:
        if cached.namespace != requirements.namespace or cached.waiting_reason != PlacedReason.NO_ELIGIBLE_NODE:
            continue
        try:
            recorded = recorded_ceilings(cached.parse(), snapshot.parameters)
        except ValidationError:
            continue
        if recorded:
            ceiling = recorded[0]
            return [warning, f"The operator holds back Sandbox {cached.name} ({ceiling.reason}): {ceiling.lacking}."]
    return [warning]


async def _namespace_notes(snapshot: ClusterSnapshot, namespace: str) -> list[str]:
    """Return a warning if the namespace does not exist or has a ResourceQuota, which the estimate ignores.

    There is no warning if the user may not read the namespace or its quotas.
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
