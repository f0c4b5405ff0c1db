"""Defines the parts of a node's forecast, and the three totals that placement makes of them."""

from typing import NamedTuple


class Forecast(NamedTuple):
    """Says what a node will use of one resource. The parts do not overlap."""

    background: int  # Everything but our Pods.
    measured: int  # What our Pods last used, without the ones that have ended since.
    growth_of_new_pods: int  # A new Pod that uses 100m adds 300m here if similar ones use 400m.
    margin: int  # A new Pod of 1 CPU counts in full while no similar one is known. Memory has no margin.
    growth_of_warm_pods: int = 0  # Growth and margin of warm Pods that are new, such as servers that still load.
    # Only without a measurement: the mean background of measured nodes, minus what other Pods request here.
    assumed_background: int = 0

    @property
    def learned(self) -> int:
        """The total that can make a node a last resort.

        It has no margin. With a target load, placement fills the oldest nodes so that the others can become empty. If
        unknown Sandboxes counted in full, a first burst of idle ones would make the oldest look busy, and spill onto
        the others.
        """
        return self.background + self.measured + self.growth_of_new_pods

    @property
    def expected(self) -> int:
        """The total that a ceiling limits."""
        return self.learned + self.margin + self.growth_of_warm_pods

    @property
    def scored(self) -> int:
        """The total by which nodes are compared.

        It leaves out the growth of warm Pods. If that counted already, a claim would not make its node look fuller,
        and a burst of claims would not spread.

        It includes the assumed background, or a node without a measurement would seem the emptiest, and draw a burst.
        """
        return self.learned + self.margin + self.assumed_background
