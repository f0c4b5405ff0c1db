"""Places a Sandbox by best-of-K: draw K eligible nodes, score them by load, and reserve capacity on the best.

The algorithm is E2B's (e2b-dev/infra, placement_best_of_K), with a fit check that no flag can switch off.
If the best node lacks the Sandbox's image, a second draw looks among the nodes that have it or are pulling it.
With a target load, both draws leave out the spare nodes, and one of those is used only if no other can serve.
"""

from collections import Counter
from collections.abc import Callable, Collection, Container, Iterable, Iterator, Mapping
from itertools import chain, filterfalse, islice
from operator import itemgetter
from random import Random
from types import MappingProxyType
from typing import NamedTuple

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.eligibility import Tier, lasting_tier, rejection, tier_of
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.locality import LARGEST_SHARE_OF_A_NODE, Search, searches
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.pressure import busy_cpu, lacks_unused_memory
from sandberth.core.placement.sampling import Sampler, shuffled
from sandberth.core.placement.spare import Division, divide

MAX_CANDIDATES = 10
# A node that has the image is preferred even with more load than the first choice, up to a limit. This factor widens
# the limit slightly, so that rounding errors cannot reject a node that is exactly at it.
_ROUNDING = 1.001
# If the chosen node is reserved for another Sandbox that is waiting, placement chooses again. It gives up after this
# many such nodes.
_MOST_KEPT_NODES = 16


class ScoredNode(NamedTuple):
    """Records how one node scored in a decision. The lowest score wins, and `accounted_cpu` is in millicores."""

    node: Node
    score: float
    accounted_cpu: int
    in_progress: int
    report_age_seconds: float | None


class ImageChoice(NamedTuple):
    """Records that a node was chosen for having or pulling `image`, although `passed_over` was drawn first."""

    image: str
    presence: Presence
    passed_over: ScoredNode

    @property
    def reason(self) -> str:
        """Return words that can follow the node's name. They omit the image's name, which the dashboard hides."""
        return f"{'has' if self.presence is Presence.PRESENT else 'is pulling'} the image"


class NodeChoice(NamedTuple):
    """Records which node was chosen, if any, and why.

    `candidates` holds up to ten of the compared nodes, the chosen one first. `rejected` counts, by reason, the nodes
    that were checked and not eligible. If no node was chosen, all were checked. `preferred` says whether the Sandbox
    got its preferred node, and is None if it has none.
    """

    chosen: ScoredNode | None
    candidates: tuple[ScoredNode, ...] = ()
    compared: int = 0
    rejected: Mapping[Rejection, int] = MappingProxyType({})
    fallback: bool = False
    preferred: bool | None = None
    # Why the Sandbox's preferred node was rejected. None if it was not rejected, or does not exist.
    preferred_rejection: Rejection | None = None
    lacks_memory: bool = False  # The chosen node's reported memory use leaves no room for the Sandbox.
    is_busy: bool = False  # Nearly all of its CPU is in use.
    by_image: ImageChoice | None = None
    spare: bool = False  # The chosen node is spare.
    # Whether the chosen node had, was pulling or lacked the Sandbox's images before this placement. `reserve` sets it.
    presence: Presence | None = None


def place(
    fleet: Fleet,
    attempt_id: str,
    requirements: Requirements,
    *,
    excluded: frozenset[str] = frozenset(),
    keep_for_another: Callable[[Node], bool] = lambda _: False,
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Choose a node and reserve its capacity. Nothing is awaited, so no other decision can run in between."""
    choice = choose_unless_kept(
        fleet,
        requirements,
        excluded=excluded,
        keep_for_another=keep_for_another,
        parameters=parameters,
        rng=rng,
        now_s=now_s,
    )
    if choice.chosen is None:
        return choice
    return reserve(fleet, attempt_id, requirements, choice, parameters=parameters, now_s=now_s)


def reserve(
    fleet: Fleet,
    attempt_id: str,
    requirements: Requirements,
    choice: NodeChoice,
    *,
    parameters: Parameters,
    now_s: float,
) -> NodeChoice:
    """Reserve capacity on the chosen node. Return the choice with the presence of the images."""
    node = choice.candidates[0].node
    requests = requirements.requests_at(node.overcommit_percent(parameters.overcommit_percent))
    fleet.ledger.reserve(attempt_id, node.facts.uid, requirements.nominal, requests)
    if requirements.warm:
        fleet.ledger.set_warm(attempt_id, warm=True)
    node.health.count_placement(requirements.namespace, now_s)
    return choice._replace(presence=fleet.images.expect_pull(node.facts.name, requirements.images, now_s))


def choose_unless_kept(
    fleet: Fleet,
    requirements: Requirements,
    *,
    excluded: frozenset[str],
    keep_for_another: Callable[[Node], bool],
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Choose a node, and offer it to `keep_for_another`. If that keeps it for a waiting Sandbox, choose again."""
    kept: set[str] = set()
    while len(kept) < _MOST_KEPT_NODES:
        choice = choose(fleet, requirements, excluded=excluded, kept=kept, parameters=parameters, rng=rng, now_s=now_s)
        if choice.chosen is None or not keep_for_another(choice.chosen.node):
            return choice
        kept.add(choice.chosen.node.facts.uid)
    return NodeChoice(None, rejected={Rejection.KEPT: len(kept)})


def choose(
    fleet: Fleet,
    requirements: Requirements,
    *,
    excluded: frozenset[str] = frozenset(),
    kept: Container[str] = (),
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Return the best of K eligible nodes. `excluded` and `kept` hold UIDs of nodes that this Sandbox must not use."""

    def why_not(node: Node) -> Rejection | None:
        why = rejection(node, requirements, excluded, parameters, now_s)
        return Rejection.KEPT if why is None and node.facts.uid in kept else why

    preferred = None if requirements.preferred_node is None else fleet.by_name(requirements.preferred_node)
    preferred_rejection = None if preferred is None else why_not(preferred)
    if preferred is not None and preferred_rejection is None:
        return _choice_of([preferred], fleet, requirements, parameters, now_s)._replace(preferred=True)
    rejected = {why: count for why, count in fleet.unschedulable.items() if count}
    division = divide(fleet, requirements, parameters, now_s)
    # A reused lineup lacks the newest nodes, so only the ordinary draw can tell that no node is eligible.
    compared = _draw_from_lineup(
        division, requirements, why_not, rejected, parameters=parameters, rng=rng, now_s=now_s
    ) or _draw(fleet, requirements, why_not, rejected, parameters=parameters, rng=rng, now_s=now_s)
    choice = _choice_of(compared, fleet, requirements, parameters, now_s)
    if parameters.sampler is Sampler.DECK and len(compared) > 1 and (node_set := compared[0].node_set) is not None:
        node_set.remember(choice.candidates[1].node, len(compared))
    choice = _finish(
        choice,
        fleet,
        requirements,
        division,
        lambda node: not why_not(node),
        parameters=parameters,
        rng=rng,
        now_s=now_s,
    )
    got_preferred = None if requirements.preferred_node is None else False
    return choice._replace(rejected=rejected, preferred=got_preferred, preferred_rejection=preferred_rejection)


def choose_among(
    fleet: Fleet,
    node_names: Collection[str],
    requirements: Requirements,
    *,
    usable: Callable[[Node], bool],
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Return the best of K usable nodes among a set of names. The caller knows that these nodes have room."""

    def is_usable(node: Node) -> bool:
        return node.facts.name in node_names and node.facts.allocatable.cpu_millicores > 0 and usable(node)

    division = divide(fleet, requirements, parameters, now_s)
    needed = filterfalse(division.is_spare, _in_random_order(fleet, node_names, rng))
    spare = division.spare_among(filter(None, map(fleet.by_name, node_names)))
    compared = _sample(division, needed, spare, requirements, is_usable, parameters=parameters, now_s=now_s)
    choice = _choice_of(compared, fleet, requirements, parameters, now_s)
    return _finish(choice, fleet, requirements, division, is_usable, parameters=parameters, rng=rng, now_s=now_s)


def _draw_from_lineup(
    division: Division,
    requirements: Requirements,
    why_not: Callable[[Node], Rejection | None],
    rejected: dict[Rejection, int],
    *,
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> list[Node]:
    """Like `_draw`, but spare nodes come last. Return no node and count none if no node is spare or eligible."""
    if not division.has_spare:
        return []
    reasons: dict[Node, Rejection | None] = {}

    def is_eligible(node: Node) -> bool:
        return reasons.setdefault(node, why_not(node)) is None

    needed, spare = division.needed_nodes(rng), division.spare_nodes()
    compared = _sample(division, needed, spare, requirements, is_eligible, parameters=parameters, now_s=now_s)
    if compared:
        rejected |= Counter(filter(None, reasons.values()))
    return compared


def _sample(
    division: Division,
    needed: Iterable[Node],
    spare: Iterable[Node],
    requirements: Requirements,
    is_eligible: Callable[[Node], bool],
    *,
    parameters: Parameters,
    now_s: float,
) -> list[Node]:
    """Return the first K needed nodes of the best tier that has an eligible node, or else its first spare node."""
    # The lineup is sorted by tier, so looking for a better one than that of its first node would be in vain.
    best = lasting_tier(division.lineup.nodes[0], requirements, now_s) if division.has_spare else Tier.FRESH
    tiers: list[list[Node]] = [[] for _ in Tier]
    for node in filter(is_eligible, needed):
        tiers[tier_of(node, requirements, parameters, now_s)].append(node)
        if len(tiers[best]) == parameters.sample_size:
            break
    if not any(tiers[: best + 1]):
        for node in filter(is_eligible, spare):
            tier = tier_of(node, requirements, parameters, now_s)
            tiers[tier] = tiers[tier] or [node]
            if tier <= best:
                break
    newest = division.relief_for(tiers[best], parameters)
    if newest is not None and is_eligible(newest) and tier_of(newest, requirements, parameters, now_s) is best:
        tiers[best][-1] = newest
    return next(filter(None, tiers), [])[: parameters.sample_size]


def _finish(
    choice: NodeChoice,
    fleet: Fleet,
    requirements: Requirements,
    division: Division,
    is_eligible: Callable[[Node], bool],
    *,
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Let a needed node that has the image replace the chosen one, and count the Sandbox towards the target load."""
    if choice.chosen is not None and parameters.target_load_percent:
        division.count_placement()
        if division.is_spare(choice.chosen.node):
            return choice._replace(spare=True)

    def is_suitable(node: Node) -> bool:
        return not division.is_spare(node) and is_eligible(node)

    return _prefer_image(choice, fleet, requirements, is_suitable, parameters=parameters, rng=rng, now_s=now_s)


def _draw(
    fleet: Fleet,
    requirements: Requirements,
    why_not: Callable[[Node], Rejection | None],
    rejected: dict[Rejection, int],
    *,
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> list[Node]:
    """Return K random eligible nodes of the best tier that has any. Count the ineligible nodes in `rejected`."""
    # If the sample size is "all", every node is compared, so the configured sampling method would make no difference.
    sampler = Sampler.UNIFORM if parameters.sample_size is None else parameters.sampler
    busy: list[Node] = []
    last_resorts: list[Node] = []
    for node_set in (fleet.fresh, fleet.fallback):
        outdated: list[Node] = []
        eligible: list[Node] = []
        for node in node_set.sample(sampler, rng):
            if node_set is fleet.fresh and node.account.report_expired(now_s):
                outdated.append(node)
            elif (why := why_not(node)) is not None:
                # Count an ineligible node under its rejection reason. It does not count towards the sample size.
                rejected[why] = rejected.get(why, 0) + 1
            elif (tier := tier_of(node, requirements, parameters, now_s)) >= Tier.BUSY:
                (busy if tier is Tier.BUSY else last_resorts).append(node)
            else:
                eligible.append(node)
                if len(eligible) == parameters.sample_size:
                    break
        for node in outdated:
            fleet.demote(node)
        if eligible:
            return eligible
    return (busy or last_resorts)[: parameters.sample_size]


def _choice_of(
    compared: list[Node], fleet: Fleet, requirements: Requirements, parameters: Parameters, now_s: float
) -> NodeChoice:
    if not compared:
        return NodeChoice(None)
    candidates = _best(compared, fleet, requirements, parameters, now_s)
    node = candidates[0].node
    return NodeChoice(
        candidates[0],
        candidates,
        len(compared),
        fallback=node.account.report_expired(now_s),
        lacks_memory=lacks_unused_memory(node, requirements, parameters, now_s),
        is_busy=bool(busy_cpu(node, parameters, now_s)),
    )


def _prefer_image(
    choice: NodeChoice,
    fleet: Fleet,
    requirements: Requirements,
    is_eligible: Callable[[Node], bool],
    *,
    parameters: Parameters,
    rng: Random,
    now_s: float,
) -> NodeChoice:
    """Return the best of K nodes that have or pull the image, unless it has much more load than the chosen node."""
    first, cpu = choice.chosen, requirements.scored_cpu
    # Preferring nodes that have the image is safe only if each placement adds to the node's counted load. Otherwise one
    # such node would get every Sandbox. So skip it if accounting is off.
    if first is None or not parameters.image_locality or parameters.mode is AccountingMode.METRICS:
        return choice
    for search in searches(fleet.images, requirements.images, first.node.facts.name, now_s):
        tier = tier_of(first.node, requirements, parameters, now_s)
        suitable = (
            node
            for node in _in_random_order(fleet, fleet.images.possible_nodes(search.image), rng)
            if fleet.images.presence_of_all(node.facts.name, search.images, now_s) >= search.presence
            and is_eligible(node)
            and tier_of(node, requirements, parameters, now_s) <= tier
        )
        second = _choice_of(list(islice(suitable, parameters.sample_size)), fleet, requirements, parameters, now_s)
        if second.chosen is None:
            continue
        node = second.chosen.node
        if second.chosen.score - first.score < _allowed_difference(node, search, cpu, fleet, parameters) * _ROUNDING:
            others = [each for each in choice.candidates if all(each.node is not it.node for it in second.candidates)]
            unlisted = choice.compared - len(choice.candidates)
            presence = fleet.images.presence(node.facts.name, search.image, now_s)
            return second._replace(
                candidates=(*second.candidates, *others)[:MAX_CANDIDATES],
                compared=choice.compared
                if parameters.sample_size is None
                else second.compared + unlisted + len(others),
                by_image=ImageChoice(search.image, presence, first),
            )
    return choice


def _allowed_difference(node: Node, search: Search, cpu_millicores: int, fleet: Fleet, parameters: Parameters) -> float:
    """Return by how much a node's score rises with the extra load that having the image justifies."""
    percent, allocatable = node.overcommit_percent(parameters.overcommit_percent), node.facts.allocatable.cpu_millicores
    extra = min(search.extra_sandboxes * cpu_millicores, LARGEST_SHARE_OF_A_NODE * allocatable * percent / 100)
    used = extra * fleet.ledger.usage_fraction if parameters.projected_usage else 0.0
    return score(0, extra, used, allocatable, alpha_percent=parameters.alpha_percent, overcommit_percent=percent)


def _in_random_order(fleet: Fleet, node_names: Iterable[str], rng: Random) -> Iterator[Node]:
    return filter(None, map(fleet.by_name, shuffled(node_names, rng)))


def evaluate_all(
    fleet: Fleet,
    requirements: Requirements,
    *,
    parameters: Parameters,
    now_s: float,
) -> tuple[tuple[ScoredNode, ...], dict[Rejection, list[Node]]]:
    """Return all eligible nodes in order of preference, and the other nodes by the reason for their rejection.

    Within each tier the needed nodes come first, by score, and then the spare nodes, by age.
    """
    division = divide(fleet, requirements, parameters, now_s)
    spare_ranks = {node: rank for rank, node in enumerate(division.spare_nodes(), start=1)}
    groups: dict[tuple[Tier, int], list[Node]] = {}
    rejected: dict[Rejection, list[Node]] = {}
    for node in fleet.nodes.values():
        if (why := rejection(node, requirements, frozenset(), parameters, now_s)) is None:
            tier = tier_of(node, requirements, parameters, now_s)
            groups.setdefault((tier, spare_ranks.get(node, 0)), []).append(node)
        else:
            rejected.setdefault(why, []).append(node)
    ranked = (
        _best(groups[key], fleet, requirements, parameters, now_s, most=len(groups[key])) for key in sorted(groups)
    )
    return tuple(chain.from_iterable(ranked)), rejected


def _best(
    eligible: list[Node],
    fleet: Fleet,
    requirements: Requirements,
    parameters: Parameters,
    now_s: float,
    *,
    most: int = MAX_CANDIDATES,
) -> tuple[ScoredNode, ...]:
    """Return the nodes with the lowest scores, best first.

    The order of `eligible` is random and the sort is stable, so ties are broken at random.
    """
    usage_fraction = fleet.ledger.usage_fraction if parameters.projected_usage else 0.0
    scored: list[tuple[float, int, Node]] = []
    for node in eligible:
        account = node.account
        # Warm Pods count as load only when another warm Pod is placed, so that a pool spreads out.
        accounted = account.scored_cpu(parameters.mode, now_s, with_warm=requirements.warm)
        load = score(
            requirements.scored_cpu,
            accounted,
            account.projected_cpu(now_s, usage_fraction),
            account.allocatable.cpu_millicores,
            alpha_percent=parameters.alpha_percent,
            overcommit_percent=node.overcommit_percent(parameters.overcommit_percent),
        )
        scored.append((load, accounted, node))
    scored.sort(key=itemgetter(0))
    return tuple(
        ScoredNode(node, load, accounted, node.account.in_progress, node.account.report_age_seconds(now_s))
        for load, accounted, node in scored[:most]
    )


def score(
    asked_cpu: int,
    accounted_cpu: float,
    used_cpu: float,
    allocatable_cpu: float,
    *,
    alpha_percent: int,
    overcommit_percent: int,
) -> float:
    """Return (asked + accounted + alpha x used) / (overcommit ratio x allocatable). An emptier node scores lower.

    All amounts are in millicores. A node without CPU is never drawn, and would raise ZeroDivisionError.
    """
    load = 100 * (asked_cpu + accounted_cpu) + alpha_percent * used_cpu
    return load / (overcommit_percent * allocatable_cpu)
