"""Runs one simulation in one accounting mode."""

from collections.abc import Callable
from dataclasses import dataclass

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.evenness import Evenness, evenness
from sandberth.lab.sim.autoscaler import SCAN_SECONDS, Autoscaler, Scan
from sandberth.lab.sim.distributions import MICROSECONDS
from sandberth.lab.sim.lifecycle import Lifecycle
from sandberth.lab.sim.measures import averaged
from sandberth.lab.sim.nodeevents import NodeEvents
from sandberth.lab.sim.settings import SimulationSettings
from sandberth.lab.sim.world import Tally, World

Tick = Callable[[float], None]


@dataclass(frozen=True, slots=True)
class Moment:
    """How evenly the nodes are loaded at one time, for the plot."""

    seconds: float
    cv_count: float
    cv_allocated: float


@dataclass(frozen=True, slots=True)
class SimulationResult:
    """The result of one run; `counts` are the sandboxes of each node at the end."""

    mode: AccountingMode
    run: int
    evenness: Evenness
    counts: tuple[int, ...]
    tally: Tally
    # How evenly the nodes were loaded over time. Of repeated simulation runs, only the first records this history.
    history: tuple[Moment, ...] = ()
    image_locality: bool = False
    target_load: int = 0
    scans: tuple[Scan, ...] = ()  # Empty without an autoscaler.

    @property
    def label(self) -> str:
        """The name of the run's accounting mode in results, followed by "+locality" and "+target" if those are on."""
        return f"{self.mode}{'+locality' if self.image_locality else ''}{'+target' if self.target_load else ''}"


def simulate(
    settings: SimulationSettings, mode: AccountingMode, run: int, tick: Tick | None = None
) -> SimulationResult:
    """Run one simulation. `tick` periodically receives the virtual time in seconds.

    A run ends after its duration. With unlimited lifetimes, it continues until every placed sandbox runs.
    """
    world = World(settings, mode, run)
    lifecycle = Lifecycle(world)
    observer = _Observer(world)
    node_events = NodeEvents(world, lifecycle)
    autoscaler = Autoscaler(world, lifecycle, node_events.bring_up)
    node_events.start()
    lifecycle.start()
    if settings.autoscaler:
        autoscaler.start()
    observer.start()

    def is_busy() -> bool:
        return settings.lifetime.is_zero and (world.tally.starting > 0 or any(node.pulling_cpu for node in world.disks))

    world.clock.run(round(settings.duration * MICROSECONDS), is_busy, tick)
    final = observer.sample()
    return SimulationResult(
        mode,
        run,
        averaged(observer.samples) if observer.samples else final,
        tuple(len(node.present) for node in world.nodes),
        world.tally,
        tuple(observer.history),
        bool(settings.image_locality),
        settings.target_load,
        tuple(autoscaler.scans),
    )


class _Observer:
    """Measures how evenly the simulated nodes are loaded, regularly if the plot or the settings need it."""

    def __init__(self, world: World) -> None:
        self._world = world
        self._period_us = MICROSECONDS * (SCAN_SECONDS if world.settings.autoscaler else 1)
        self.samples: list[Evenness] = []
        self.history: list[Moment] = []

    def start(self) -> None:
        after_s = self._world.settings.measure_after
        if self._world.run == 0:
            self._world.clock.at(0, self._sample_regularly)
        elif after_s is not None:
            self._world.clock.at(round(after_s * MICROSECONDS), self._sample_regularly)

    def sample(self) -> Evenness:
        nodes = [node for node in self._world.nodes if node.is_up]
        seen = evenness([len(node.present) for node in nodes], [node.allocated_fraction for node in nodes])
        is_new = not self.history or self.history[-1].seconds < self._world.clock.now_s
        if self._world.run == 0 and is_new:
            self.history.append(Moment(self._world.clock.now_s, seen.cv_count, seen.cv_allocated))
        return seen

    def _sample_regularly(self, _: None) -> None:
        seen = self.sample()
        after_s = self._world.settings.measure_after
        if after_s is not None and self._world.clock.now_s >= after_s:
            self.samples.append(seen)
        self._world.clock.after(self._period_us, self._sample_regularly)
