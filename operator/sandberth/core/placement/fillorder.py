"""A fill order holds nodes in the sequence in which they are filled, and tells how many of them a load needs.

`spare.py` builds them, and the fleet keeps them for reuse. A node's "room" is what it can hold at the target load.

One node may run out of memory first and another out of CPU, so adding up each resource would overstate what they hold
together. Instead, each room is converted to one number, a multiple of a typical load (the "unit"). With a unit of 1 CPU
and 8Gi, a room of 8 CPUs and 32Gi holds 4 units, so a load of 10 units needs three such nodes.
"""

from bisect import bisect_left
from collections.abc import Hashable, Iterable, Iterator, Sequence
from itertools import accumulate
from operator import truediv
from typing import NamedTuple

# Building an order takes time in proportion to its nodes, so a large cluster uses each one for longer.
# An outdated order cannot overfill a node, because each is still checked.
_NODES_PER_REUSE = 16
_REUSE_SECONDS_PER_NODE = 0.001
_ROUNDING_TOLERANCE = 1e-9


class Load(NamedTuple):
    """Holds the amounts that can fill a node. CPU is in millicores, and memory in bytes."""

    nominal_cpu: float
    requested_cpu: float
    memory: float
    pods: float

    def plus(self, size: Load, count: int = 1) -> Load:
        return Load(
            self.nominal_cpu + count * size.nominal_cpu,
            self.requested_cpu + count * size.requested_cpu,
            self.memory + count * size.memory,
            self.pods + count * size.pods,
        )


class FillOrder[N]:
    """Tells how many of `nodes`, from the first, it takes to hold `load`. `rooms` has an entry for each of them.

    `unit` is the mix of CPU, memory and Pods that is expected to fill a node. Rooms and load are both divided by it, so
    only its proportions matter.
    """

    def __init__(
        self, nodes: Sequence[N], rooms: Iterable[Load], load: Load, unit: Load, *, fleet_size: int, now_s: float
    ) -> None:
        self.nodes = nodes
        # The searches of `spilling.py` that found no better node. They are not repeated while this order is reused.
        self.futile_searches: set[Hashable] = set()
        self._positions = {node: position for position, node in enumerate(nodes)}
        self._load = load
        self._unit = [max(amount, 1) for amount in unit]
        # A node holds as many units as its scarcest resource allows.
        units_by_node = (min(self._in_units(room)) for room in rooms)
        # At index n, how many units the first n nodes hold. A load may need few of the nodes, so `needed` extends the
        # list on demand, from the lazy iterator `_remaining_sums`.
        self._room_sums = [0.0]
        self._remaining_sums = accumulate(units_by_node)
        self._reuses_left = fleet_size // _NODES_PER_REUSE
        self._expires_s = now_s + fleet_size * _REUSE_SECONDS_PER_NODE

    def is_outdated(self, now_s: float) -> bool:
        return self._reuses_left <= 0 or now_s >= self._expires_s

    def count_placement(self, size: Load) -> None:
        """Add a Pod to the load, so that a burst gets more nodes while the order is reused."""
        self._load = self._load.plus(size)
        self._reuses_left -= 1

    def needed(self, size: Load, count: int) -> int:
        """Return how many nodes, from the first, the load needs with `count` more Pods of this size."""
        load = self._load.plus(size, count)
        units = max(self._in_units(load)) - _ROUNDING_TOLERANCE
        sums = self._room_sums
        while sums[-1] < units and len(sums) <= len(self.nodes):
            sums.append(next(self._remaining_sums))
        return min(bisect_left(sums, units), len(self.nodes))

    def position(self, node: N) -> int:
        """Return a node's index in `nodes`, or -1 if it is not in the order."""
        return self._positions.get(node, -1)

    def _in_units(self, load: Load) -> Iterator[float]:
        """Divide each of a load's four amounts by that of the unit."""
        return map(truediv, load, self._unit, strict=True)
