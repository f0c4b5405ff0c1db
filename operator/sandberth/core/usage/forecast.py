"""Defines the parts of a node's forecast, and the three totals that placement makes of them."""

from typing import NamedTuple


class Forecast(NamedTuple):
    """Says what a node will use of one resource. The parts do not overlap."""

    background: int  # Everything but the Pods that we placed.
    measured: int  # What those Pods last used, without the ones that have ended since.
    growth_of_new_pods: int  # What it takes to bring them up to the usage of similar ones.
    margin: int  # The less is known of a Pod, the closer to its whole CPU it counts. Memory needs no margin.
    growth_of_warm_pods: int = 0  # Only while they are new themselves, and with their margin.
    assumed_background: int = 0  # It brings a node without a measurement up to the others' mean background.

    @property
    def learned(self) -> int:
        """The total that assumes nothing unknown. It can make a node a last resort."""
        return self.background + self.measured + self.growth_of_new_pods

    @property
    def expected(self) -> int:
        """The total that a ceiling limits."""
        return self.learned + self.margin + self.growth_of_warm_pods

    @property
    def scored(self) -> int:
        """The total by which nodes are compared.

        Warm Pods do not grow here, because a burst of claims spreads only if each makes its node look fuller. And
        without an assumed background, a node that lacks a measurement would seem the emptiest, and draw a burst.
        """
        return self.learned + self.margin + self.assumed_background
