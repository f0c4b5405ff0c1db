"""Divides the nodes that a Sandbox could use into needed and spare ones, so that an autoscaler can remove the spare.

Spreading by load alone leaves a few Pods on every node, so that none ever becomes empty. With a target load, Pods go to
the needed nodes, which are the oldest ones that can carry the load at the target. Age is the order because all
processes agree on it without talking to each other, and because a new node then never displaces one that is in use.

The load is what Sandberth has placed on needed and spare nodes alike, because the needed ones must take over all of it.
Other Pods, such as those of DaemonSets, would not move there. So they only reduce the room of their own node.
"""

from collections.abc import Hashable, Iterable, Iterator
from random import Random
from typing import NamedTuple

from sandberth.core.placement.eligibility import admits
from sandberth.core.placement.fillorder import FillOrder, Load
from sandberth.core.placement.fit import Requirements
from sandberth.core.placement.fleet import Fleet, Node
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import shuffled_range

_MAX_CACHED_ORDERS = 32
_NO_ROOM = Load(0, 0, 0, 0)


class NeededNodes(NamedTuple):
    """Says which nodes are spare for one Sandbox: those of the fill order after the first `needed`."""

    order: FillOrder[Node]
    needed: int

    @property
    def has_spare(self) -> bool:
        return self.needed < len(self.order.nodes)

    def is_spare(self, node: Node) -> bool:
        return self.order.position(node) >= self.needed

    def spare_rank(self, node: Node) -> int:
        """Return 0 for a needed node, 1 for the one that would be needed next, and so on."""
        return max(0, self.order.position(node) - self.needed + 1)

    def in_random_order(self, rng: Random) -> Iterator[Node]:
        return self._schedulable(shuffled_range(self.needed, rng))

    def spare_nodes(self) -> Iterator[Node]:
        """Yield the spare nodes, first the one that would be needed next."""
        return self._schedulable(range(self.needed, len(self.order.nodes)))

    def spare_among(self, nodes: Iterable[Node]) -> Iterator[Node]:
        """Like `spare_nodes`, but only those of `nodes`."""
        if self.has_spare:
            yield from sorted(filter(self.is_spare, nodes), key=self.order.position)

    def newest_if_emptier(self, drawn: list[Node], parameters: Parameters) -> Node | None:
        """Return the newest needed node if it is below the target and none of the drawn nodes is.

        While the load grows, the newest needed node is often the only one below the target. A random sample would
        rarely include it, so the older nodes would fill up completely.
        """
        if not drawn or not self.needed or not self.has_spare:
            return None
        if any(is_below_target(node, parameters) for node in drawn):
            return None
        newest = self.order.nodes[self.needed - 1]
        if _is_schedulable(newest) and is_below_target(newest, parameters):
            return newest
        return None

    def _schedulable(self, positions: Iterable[int]) -> Iterator[Node]:
        for position in positions:
            node = self.order.nodes[position]
            if _is_schedulable(node):
                yield node


_EMPTY_ORDER: FillOrder[Node] = FillOrder(nodes=(), rooms=(), load=_NO_ROOM, unit=_NO_ROOM, fleet_size=0, now_s=0.0)
NO_TARGET = NeededNodes(_EMPTY_ORDER, needed=0)


def needed_nodes(
    fleet: Fleet, requirements: Requirements, parameters: Parameters, now_s: float, count: int = 1
) -> NeededNodes:
    """Return which nodes are spare if `count` more such Sandboxes come. Without a target load, none is."""
    if not parameters.target_load_percent:
        return NO_TARGET
    key = _cache_key(requirements, parameters)
    size = _size(requirements, parameters)
    order = fleet.fill_orders.pop(key, None)  # Putting it back marks it as the most recently used.
    if order is None or order.is_outdated(now_s):
        order = _build_fill_order(fleet, requirements, size, parameters, now_s)
    fleet.fill_orders[key] = order
    if len(fleet.fill_orders) > _MAX_CACHED_ORDERS:
        least_recently_used = next(iter(fleet.fill_orders))
        del fleet.fill_orders[least_recently_used]
    return NeededNodes(order, order.needed(size, count))


def count_towards_target(fleet: Fleet, requirements: Requirements, parameters: Parameters) -> None:
    if not parameters.target_load_percent:
        return
    order = fleet.fill_orders.get(_cache_key(requirements, parameters))
    if order is not None:
        order.count_placement(_size(requirements, parameters))


def _is_schedulable(node: Node) -> bool:
    """A node may have been deleted or closed since the fill order was built."""
    return node.node_set is not None


def _cache_key(requirements: Requirements, parameters: Parameters) -> Hashable:
    devices = _devices(requirements)
    return requirements.constraints, devices, parameters.target_load_percent, parameters.overcommit_percent


def _devices(requirements: Requirements) -> tuple[str, ...]:
    return tuple(name for name, amount in requirements.requests.extended if amount)


def _size(requirements: Requirements, parameters: Parameters) -> Load:
    nominal = requirements.nominal
    requests = requirements.requests_at(parameters.overcommit_percent)
    return Load(nominal.cpu_millicores, requests.cpu_millicores, max(nominal.memory_bytes, requests.memory_bytes), 1)


def _build_fill_order(
    fleet: Fleet, requirements: Requirements, size: Load, parameters: Parameters, now_s: float
) -> FillOrder[Node]:
    nodes = _usable_nodes(fleet, requirements)

    def place_in_line(node: Node) -> tuple[bool, bool, str, str]:
        is_avoided = node.restricted and bool(requirements.constraints.avoided_taints(node.facts))
        return is_avoided, node.account.report_expired(now_s), node.facts.created_at, node.facts.name

    nodes.sort(key=place_in_line)
    placed = [node.account.placed for node in nodes]
    load = Load(
        sum(each.nominal_cpu for each in placed),
        sum(each.requested_cpu for each in placed),
        sum(each.memory for each in placed),
        sum(each.pods for each in placed),
    )
    rooms = (_room(node, parameters) for node in nodes)
    return FillOrder(nodes, rooms, load, unit=load.plus(size), fleet_size=len(fleet.nodes), now_s=now_s)


def _usable_nodes(fleet: Fleet, requirements: Requirements) -> list[Node]:
    """Return the nodes that a Sandbox could use if they had room."""
    nodes = [node for node in fleet.nodes.values() if node.unschedulable_reason is None]
    if requirements.constraints.selective:
        nodes = [node for node in nodes if admits(node, requirements)]
    else:
        # Only a restricted node can reject such a Sandbox, and checking the others would take time.
        nodes = [node for node in nodes if not node.restricted or admits(node, requirements)]
    for name in _devices(requirements):
        nodes = [node for node in nodes if node.facts.allocatable.extended.get(name)]
    return nodes


def is_below_target(node: Node, parameters: Parameters) -> bool:
    room = _room(node, parameters)
    placed = node.account.placed
    return (
        placed.nominal_cpu < room.nominal_cpu
        and placed.requested_cpu < room.requested_cpu
        and placed.memory < room.memory
        and placed.pods < room.pods
    )


def _room(node: Node, parameters: Parameters) -> Load:
    """Return how much Sandberth can place on a node before it reaches the target load."""
    target = parameters.target_load_percent / 100
    allocatable = node.facts.allocatable
    others = node.account.others
    pods = target * allocatable.pods - others.pods
    if node.settings.max_sandboxes is not None:
        pods = min(pods, target * node.settings.max_sandboxes)
    # `Node.overcommitted_cpu` would round differently, which decides whether a node at exactly its target is full.
    overcommit = node.overcommit_percent(parameters.overcommit_percent) / 100
    room = Load(
        target * overcommit * allocatable.cpu_millicores - others.nominal_cpu,
        target * allocatable.cpu_millicores - others.requested_cpu,
        target * allocatable.memory_bytes - others.memory,
        pods,
    )
    # A node on which starts fail has no room, so a further node is needed instead. But it keeps its place in the order.
    # At the end it would be spare, and never get the occasional Pod that shows whether it has recovered.
    if node.health.is_failing or min(room) <= 0:
        return _NO_ROOM
    return room
