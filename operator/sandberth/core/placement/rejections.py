"""Says what the operator must know about each reason to reject a node. CONTRIBUTING.md shows how to add one.

`tests/unit/control/test_rejections.py` blocks a Sandbox for each reason, and holds its row to what happens then.
"""

from collections.abc import Callable, Mapping
from enum import Enum, auto
from typing import NamedTuple

from sandberth.core.nodes.constraints import Rejection


class ClearedBy(Enum):
    """Says what ends a rejection, and so what must retry the Sandboxes that wait."""

    NODE = auto()  # A change of the Node, of its settings or of a flag.
    POD = auto()  # A Pod on the node ends or shrinks, or starts while the number of starts is capped.
    BACKOFF = auto()  # The Sandbox's own timer.
    NO_EVENT = auto()  # Time passes, or a report shows other usage. Such Sandboxes are retried every few seconds.


class Traits(NamedTuple):
    cleared_by: ClearedBy
    # The node may still take an equal Sandbox of another namespace. `keys.py` must be able to tell the two apart.
    differs_by_namespace: bool
    # It also forbids taking a warm Pod that is on the node already. `admits_claim` is the usual place to check that.
    applies_to_claims: bool
    # kube-scheduler and autoscalers may see room on the node all the same. That includes MEMORY, because Sandberth
    # adds up sizes as well as requests.
    is_own_rule: bool
    # The node is marked as full, so that autoscalers add another, and an unbound Pod is preferred to kube-scheduler.
    # Choose this for an own rule that lasts as long as the node's load does. `may_mark_node_as_full` must foresee it.
    marks_node_as_full: bool
    # Unless the node is marked, the Sandbox's message says that an autoscaler may add no node. That would be a false
    # alarm for a rule that clears within moments.
    warns_of_no_scale_up: bool
    # Requests are what is short, so without `--scheduler-after` the message says that autoscalers need that option.
    suggests_autoscaling: bool


_NODE, _POD, _BACKOFF, _NO_EVENT = ClearedBy
_YES = True
_NO = False

# fmt: off
TRAITS: Mapping[Rejection, Traits] = {
    #                                    cleared by namespace  claims  own rule  marks  warns  suggests
    Rejection.NODE_NOT_READY:     Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.CORDONED:           Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.DISABLED:           Traits(_NODE,     _NO,       _YES,   _YES,     _NO,   _YES,  _NO),
    Rejection.NO_ALLOCATABLE_CPU: Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.TAINTED:            Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.NODE_SELECTOR:      Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.NODE_AFFINITY:      Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.ARCHITECTURE:       Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.OPERATING_SYSTEM:   Traits(_NODE,     _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.VOLUME:             Traits(_BACKOFF,  _NO,       _YES,   _NO,      _NO,   _NO,   _NO),
    Rejection.EXCLUDED:           Traits(_BACKOFF,  _NO,       _YES,   _YES,     _NO,   _YES,  _NO),
    Rejection.OVERCOMMIT:         Traits(_POD,      _NO,       _YES,   _YES,     _NO,   _YES,  _YES),
    Rejection.CPU:                Traits(_POD,      _NO,       _NO,    _NO,      _NO,   _NO,   _YES),
    Rejection.CPU_CEILING:        Traits(_NO_EVENT, _YES,      _YES,   _YES,     _YES,  _YES,  _NO),
    Rejection.MEMORY:             Traits(_POD,      _NO,       _NO,    _YES,     _NO,   _YES,  _YES),
    Rejection.MEMORY_CEILING:     Traits(_NO_EVENT, _YES,      _YES,   _YES,     _YES,  _YES,  _NO),
    Rejection.EPHEMERAL_STORAGE:  Traits(_POD,      _NO,       _NO,    _NO,      _NO,   _NO,   _YES),
    Rejection.EXTENDED:           Traits(_POD,      _NO,       _NO,    _NO,      _NO,   _NO,   _YES),
    Rejection.PODS:               Traits(_POD,      _NO,       _NO,    _NO,      _NO,   _NO,   _YES),
    Rejection.HOST_PORT:          Traits(_POD,      _NO,       _NO,    _NO,      _NO,   _NO,   _NO),
    Rejection.STARTING:           Traits(_POD,      _NO,       _NO,    _YES,     _NO,   _NO,   _NO),
    Rejection.MAX_SANDBOXES:      Traits(_POD,      _NO,       _YES,   _YES,     _YES,  _YES,  _NO),
    Rejection.KEPT:               Traits(_NO_EVENT, _YES,      _YES,   _YES,     _NO,   _NO,   _NO),
    Rejection.STARTS_FAILING:     Traits(_NO_EVENT, _YES,      _NO,    _YES,     _NO,   _YES,  _NO),
}
# fmt: on


def _those_that(has_trait: Callable[[Traits], bool]) -> frozenset[Rejection]:
    return frozenset(rejection for rejection, traits in TRAITS.items() if has_trait(traits))


CLEARED_BY_NO_EVENT = _those_that(lambda traits: traits.cleared_by is ClearedBy.NO_EVENT)
DIFFER_BY_NAMESPACE = _those_that(lambda traits: traits.differs_by_namespace)
OWN_RULES = _those_that(lambda traits: traits.is_own_rule)
MARK_NODE_AS_FULL = _those_that(lambda traits: traits.marks_node_as_full)
WARN_OF_NO_SCALE_UP = _those_that(lambda traits: traits.warns_of_no_scale_up)
SUGGEST_AUTOSCALING = _those_that(lambda traits: traits.suggests_autoscaling)
