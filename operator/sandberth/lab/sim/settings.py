"""Simulation settings. Times are in seconds; None stands for "none" or "never".

The fields are the options of `sandberth simulate`; their defaults are the scenario `article`.
"""

from dataclasses import asdict, dataclass, replace
from typing import Any

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.parameters import Parameters
from sandberth.core.placement.sampling import Sampler
from sandberth.lab.sim.distributions import Distribution, fixed

DEFAULT_INTERVAL_SECONDS = 20.0
_AT_ONCE = fixed(0)
_FOR_EVER = fixed(0)
_EVERY_20_S = fixed(20)
_AFTER_A_MILLISECOND = fixed(0.001)
_SOON = fixed(0.2)
_CLAIM = fixed(0.015)


@dataclass(frozen=True, slots=True)
class SimulationSettings:
    """The settings of a simulation, which runs each mode in `accounting` on the same `repeat` workloads."""

    scenario: str = "article"
    nodes: int = 10
    # The number of CPUs of each simulated node. With more nodes than values, the list is repeated.
    node_cpu: tuple[float, ...] = (192,)
    duration: float = 25
    rate: float = 20  # New Sandboxes per second.
    rate_is_per_node: bool = False
    arrivals: str = "even"  # Sandboxes arrive at "even" intervals or as a "poisson" process.
    daily: bool = False  # Whether `rate` is the peak at noon, and falls to a fifth at midnight. A run begins at 08:00.
    # The number of Sandboxes that arrive in the first `burst_seconds`, in addition to those from `rate`.
    burst: int = 0
    burst_seconds: float = 1
    heartbeat: Distribution | None = _EVERY_20_S
    heartbeat_phase: str = "sync"  # Nodes report all at once ("sync") or at different times ("staggered").
    create_latency: Distribution = _AFTER_A_MILLISECOND  # How long a request to create or to delete a Pod takes.
    sandbox_cpu: tuple[float, ...] = (1,)  # Each Sandbox gets one of these CPU sizes, with equal probability.
    # The time from a Sandbox's start to its deletion. With 0, Sandboxes are never deleted.
    lifetime: Distribution = _FOR_EVER
    max_lifetime: float | None = None
    self_exit: float = 0  # The fraction of Sandboxes that exit by themselves before their lifetime ends.
    # How long the operator's Pod watch takes to show a change. None means that the operator does not watch Pods.
    exit_watch_delay: Distribution | None = _SOON
    usage_ratio: float = 1
    replicas: int = 1
    # How long an operator replica takes to learn of another replica's placement. With None, it learns of the placement
    # only from node reports.
    share_delay: Distribution | None = None
    node_failures: int = 0  # The number of node failures in a simulation run. No node fails twice.
    failure_detection: float = 40
    node_repair: float = 60
    report_loss: float = 0
    report_delay: Distribution = _AT_ONCE
    # The maximum CPUs of a node's background Pod. Each node draws a whole number between 0 and this maximum.
    noise: int = 4
    sample_size: int | None = 3  # How many nodes are compared for each placement. None means all.
    overcommit: int = 400
    alpha: int = 50
    sampler: Sampler = Sampler.UNIFORM
    projected_usage: bool = False
    too_many_starting: bool = False
    max_starting: int = 3
    # From the simulated time `measure_after` on, the imbalance between nodes is measured every second. With None, it is
    # measured only at the end.
    measure_after: float | None = None
    accounting: tuple[AccountingMode, ...] = tuple(AccountingMode)
    seed: int = 0
    repeat: int = 1
    # The number of Pods in the warm pool. A simulation with a pool supports only one operator replica.
    pool: int | None = None
    claim_latency: Distribution = _CLAIM
    images: int = 0  # The number of different images in the simulation. With 0, image pulls are not simulated.
    group_size: int = 1  # The number of Sandboxes that arrive together and use the same image.
    pull_seconds: float = 20
    # Whether placement uses image locality. With None, a simulation that has images runs both without and with it.
    image_locality: bool | None = None
    target_load: int = 0
    autoscaler: bool = False  # With an autoscaler, a run begins with one node, and `nodes` is the most that it gets.

    @property
    def variants(self) -> list[SimulationSettings]:
        """The settings for each value of `image_locality` or `target_load` that the simulation compares."""
        if self.autoscaler and self.target_load:
            return [replace(self, target_load=0), self]
        if self.images and self.image_locality is None:
            return [replace(self, image_locality=False), replace(self, image_locality=True)]
        return [self]

    @property
    def sandboxes_per_second(self) -> float:
        """The number of new sandboxes per second in the whole cluster."""
        return self.rate * self.nodes if self.rate_is_per_node else self.rate

    @property
    def interval_seconds(self) -> float:
        """The report interval that the simulated nodes state in their reports."""
        mean = self.heartbeat.mean if self.heartbeat is not None else 0.0
        return mean or DEFAULT_INTERVAL_SECONDS

    @property
    def expected_sandboxes(self) -> int:
        """The approximate number of sandboxes that one run starts."""
        return self.burst + round(self.sandboxes_per_second * self.duration)

    def parameters(self, mode: AccountingMode) -> Parameters:
        return Parameters(
            sample_size=self.sample_size,
            overcommit_percent=self.overcommit,
            alpha_percent=self.alpha,
            mode=mode,
            starting_cap=self.max_starting if self.too_many_starting else None,
            sampler=self.sampler,
            projected_usage=self.projected_usage,
            image_locality=bool(self.image_locality),
            target_load_percent=self.target_load,
        )

    def as_json(self) -> dict[str, Any]:
        """Return the settings in command-line notation, with `rate` converted to the rate of the whole cluster."""
        values: dict[str, Any] = {}
        for name, value in asdict(self).items():
            original = getattr(self, name)
            values[name] = _plain(original) if not isinstance(value, tuple) else [_plain(each) for each in original]
        values["rate"] = _plain(self.sandboxes_per_second)
        del values["rate_is_per_node"]
        if self.pool is None:
            del values["pool"], values["claim_latency"]
        if self.image_locality is None:
            values["image_locality"] = "both"
        if not self.images:
            del values["images"], values["pull_seconds"], values["image_locality"]
        if not self.images and self.group_size == 1:
            del values["group_size"]
        for name in ("daily", "max_lifetime", "target_load", "autoscaler"):
            if not values[name]:
                del values[name]
        values["sample_size"] = "all" if self.sample_size is None else self.sample_size
        for name in ("heartbeat", "exit_watch_delay", "share_delay"):
            values[name] = values[name] or "none"
        return values


def _plain(value: Any) -> Any:
    if isinstance(value, Distribution):
        return str(value)
    if isinstance(value, AccountingMode | Sampler):
        return value.value
    if isinstance(value, float) and value.is_integer():
        return int(value)
    return value
