"""Why a Sandbox is where it is, or nowhere; and what a decision would say now."""

from dataclasses import dataclass
from http import HTTPStatus

from pydantic import ValidationError

from sandberth.control.cache.streams import cached_sandbox
from sandberth.control.sandboxes.memory import SandboxMemory
from sandberth.core.errors import SandberthError
from sandberth.core.fit import Requirements
from sandberth.core.placement import Candidate, evaluate_all
from sandberth.inspection.look import Look
from sandberth.inspection.obstacles import Obstacle, obstacles
from sandberth.kube.errors import ApiError
from sandberth.kube.objects import describe
from sandberth.kube.paths import sandbox_path
from sandberth.kube.sandbox import Sandbox
from sandberth.kube.template import scheduler_features


class NoSuchSandbox(SandberthError):  # noqa: N818 - an answer, not a fault
    """There is no Sandbox of that name."""


@dataclass(frozen=True, slots=True)
class Now:
    """What a decision would say now; `refusal` instead of all else where the Sandbox may not run at all.

    Of a Sandbox that has a node, this is what another one like it would find: its own room counts as taken.
    """

    requirements: Requirements | None
    refusal: str
    candidates: tuple[Candidate, ...] = ()
    obstacles: tuple[Obstacle, ...] = ()
    by_scheduler: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class Explanation:
    """A Sandbox as it is stored, and what would happen now. `waits` is whether it has no node and is to get one.

    `now` is None where the user may read the Sandbox and not what decides about it; `missing_right` is the refusal.
    """

    sandbox: Sandbox
    waits: bool
    now: Now | None
    missing_right: ApiError | None = None


async def explain(look: Look, namespace: str, name: str) -> Explanation:
    """Return all there is to say of a Sandbox; the look is taken meanwhile.

    Raises NoSuchSandbox, ApiError or Unreachable, and SandberthError for a Sandbox that cannot be read.
    """
    sandbox = await _read(look, namespace, name)
    phase = sandbox.status.phase
    waits = sandbox.status.node_name is None and not (phase is not None and phase.is_terminal)
    try:
        await look.take()
        return Explanation(sandbox, waits, await now_of(look, sandbox))
    except ApiError as error:
        if error.status != HTTPStatus.FORBIDDEN:
            raise
        return Explanation(sandbox, waits, None, error)


async def now_of(look: Look, sandbox: Sandbox) -> Now:
    """Return what a decision on this Sandbox would say now. Raises ApiError or Unreachable."""
    verdict = await look.validator.of(sandbox, SandboxMemory(look.now_s))
    if verdict.requirements is None:
        return Now(None, verdict.message)
    candidates, rejected = evaluate_all(look.fleet, verdict.requirements, parameters=look.parameters, now_s=look.now_s)
    found = obstacles(rejected, verdict.requirements, look.parameters)
    return Now(verdict.requirements, "", candidates, tuple(found), tuple(scheduler_features(sandbox.spec)))


async def _read(look: Look, namespace: str, name: str) -> Sandbox:
    body = await look.state.api.get(sandbox_path(namespace, name))
    if body is None:
        raise NoSuchSandbox(f"there is no Sandbox {name} in namespace {namespace}; -n names another namespace")
    seen = cached_sandbox(body)
    try:
        return seen.parse()
    except ValidationError as error:
        problem = seen.problem or describe(error)
        raise SandberthError(f"Sandbox {namespace}/{name} cannot be read: {problem}") from error
