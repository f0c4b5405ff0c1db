"""Records which node a decision has chosen, and why."""

from collections.abc import Mapping
from typing import NamedTuple

from sandberth.core.nodes.constraints import Rejection
from sandberth.core.nodes.images import Presence
from sandberth.core.placement.score import ScoredNode

MAX_RECORDED_CANDIDATES = 10


class ImageChoice(NamedTuple):
    """Records that a node was chosen for having or pulling `image`. Otherwise `passed_over` would have won."""

    image: str
    presence: Presence
    passed_over: ScoredNode

    @property
    def reason(self) -> str:
        """Return a phrase that can follow the node's name. It omits the image's name, which the dashboard hides."""
        return "has the image" if self.presence is Presence.PRESENT else "is pulling the image"


class NodeChoice(NamedTuple):
    chosen: ScoredNode | None
    candidates: tuple[ScoredNode, ...] = ()  # Up to ten of the compared nodes, the chosen one first.
    compared: int = 0
    # How many of the checked nodes were not eligible, by reason. If none was chosen, all were checked.
    rejected: Mapping[Rejection, int] = frozendict()
    fallback: bool = False
    preferred: bool | None = None  # Whether the Sandbox got its preferred node, if it has one.
    preferred_rejection: Rejection | None = None
    last_resorts: tuple[str, ...] = ()  # Messages that say why any other node would have been better.
    by_image: ImageChoice | None = None
    spare: bool = False
