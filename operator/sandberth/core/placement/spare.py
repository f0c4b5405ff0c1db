"""Divides the nodes that a Sandbox could use into needed and spare ones, so that an autoscaler can remove the spare.

The needed nodes are the oldest ones that can carry the load at the target. Age is the order because all processes agree
on it without talking to each other, and because a new node then never displaces one that is in use.

The load is what Sandberth has placed on any of these nodes. Other Pods, such as those of DaemonSets, would not move
with it. So they only take room from their own node, and a spare node's Pods do not make another node needed.
"""

from collections.abc import Iterable, Iterator
from operator import lt
from random import Random
from typing import NamedTuple

from sandberth.core.placement.eligibility import admits, lasting_tier
from sandberth.core.placement.fillorder import Lineup, Load
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import shuffled_range

_MOST_LINEUPS = 32
_NO_ROOM = Load(0, 0, 0, 0)


class Division(NamedTuple):
    """Says which nodes are spare for one Sandbox: those of the lineup after the first `needed`."""

    lineup: Lineup[Node]
    needed: int
    size: Load

    @property
    def has_spare(self) -> bool:
        return self.needed < len(self.lineup.nodes)

    def is_spare(self, node: Node) -> bool:
        return self.lineup.position(node) >= self.needed

    def needed_nodes(self, rng: Random) -> Iterator[Node]:
        """Yield the needed nodes in random order."""
        return self._schedulable(shuffled_range(self.needed, rng))

    def spare_nodes(self) -> Iterator[Node]:
        """Yield the spare nodes, first the one that would be needed next."""
        return self._schedulable(range(self.needed, len(self.lineup.nodes)))

    def spare_among(self, nodes: Iterable[Node]) -> Iterator[Node]:
        """Like `spare_nodes`, but only those of `nodes`."""
        if self.has_spare:
            yield from sorted(filter(self.is_spare, nodes), key=self.lineup.position)

    def relief_for(self, drawn: list[Node], parameters: Parameters) -> Node | None:
        """Return the newest needed node if it is below the target and none of the drawn nodes is.

        A growing load needs one empty node after the other. Chance alone would draw each too rarely, so the oldest
        nodes would fill up completely.
        """
        if not drawn or not self.needed or any(_is_below_target(node, parameters) for node in drawn):
            return None
        newest = next(self._schedulable([self.needed - 1]), None)
        return newest if newest is not None and _is_below_target(newest, parameters) else None

    def count_placement(self) -> None:
        self.lineup.count_placement(self.size)

    def _schedulable(self, positions: Iterable[int]) -> Iterator[Node]:
        """Skip the nodes that were deleted or closed since the lineup was built."""
        return (node for node in map(self.lineup.nodes.__getitem__, positions) if node.node_set is not None)


NO_TARGET = Division(Lineup((), (), _NO_ROOM, _NO_ROOM, fleet_size=0, now_s=0.0), 0, _NO_ROOM)


def divide(fleet: Fleet, requirements: Requirements, parameters: Parameters, now_s: float, count: int = 1) -> Division:
    """Return which nodes are spare if `count` more such Sandboxes come. Without a target load, none is."""
    if not parameters.target_load_percent:
        return NO_TARGET
    nominal, requests = requirements.nominal, requirements.requests_at(parameters.overcommit_percent)
    size = Load(nominal.cpu_millicores, requests.cpu_millicores, max(nominal.memory_bytes, requests.memory_bytes), 1)
    devices = tuple(name for name, amount in requirements.requests.extended if amount)
    key = requirements.constraints, devices, parameters.target_load_percent, parameters.overcommit_percent
    lineup = fleet.lineups.pop(key, None)
    if lineup is None or lineup.is_outdated(now_s):
        lineup = _line_up(fleet, requirements, devices, size, parameters=parameters, now_s=now_s)
    fleet.lineups[key] = lineup
    if len(fleet.lineups) > _MOST_LINEUPS:
        del fleet.lineups[next(iter(fleet.lineups))]
    return Division(lineup, lineup.needed(size, count), size)


def _line_up(
    fleet: Fleet,
    requirements: Requirements,
    devices: tuple[str, ...],
    size: Load,
    *,
    parameters: Parameters,
    now_s: float,
) -> Lineup[Node]:
    is_selective = requirements.constraints.selective
    nodes = [
        node
        for node in fleet.nodes.values()
        if (admits(node, requirements) if is_selective or node.restricted else node.unschedulable_reason is None)
    ]
    for name in devices:
        nodes = [node for node in nodes if node.facts.allocatable.extended.get(name)]
    nodes.sort(key=lambda node: (lasting_tier(node, requirements, now_s), node.facts.created_at, node.facts.name))
    placed = [node.account.placed for node in nodes]
    load = Load(
        sum(each.nominal_cpu for each in placed),
        sum(each.requested_cpu for each in placed),
        sum(each.memory for each in placed),
        sum(each.pods for each in placed),
    )
    rooms = (_room(node, parameters) for node in nodes)
    return Lineup(nodes, rooms, load, load.plus(size), fleet_size=len(fleet.nodes), now_s=now_s)


def _is_below_target(node: Node, parameters: Parameters) -> bool:
    room, placed = _room(node, parameters), node.account.placed
    return all(map(lt, (placed.nominal_cpu, placed.requested_cpu, placed.memory, placed.pods), room))


def _room(node: Node, parameters: Parameters) -> Load:
    """Return how much Sandberth can place on a node before it reaches the target load."""
    target, allocatable, others = parameters.target_load_percent / 100, node.facts.allocatable, node.account.others
    pods, most_sandboxes = target * allocatable.pods - others.pods, node.settings.max_sandboxes
    overcommit = node.overcommit_percent(parameters.overcommit_percent) / 100
    room = Load(
        target * overcommit * allocatable.cpu_millicores - others.nominal_cpu,
        target * allocatable.cpu_millicores - others.requested_cpu,
        target * allocatable.memory_bytes - others.memory,
        pods if most_sandboxes is None else min(pods, target * most_sandboxes),
    )
    # A failing node keeps its place in line, so that it still gets its tries.
    return _NO_ROOM if node.health.is_failing or min(room) <= 0 else room
