"""The settings of a placement decision, which the operator derives from the feature flags."""

from dataclasses import dataclass, replace

from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.placement.sampling import Sampler
from sandberth.core.usage.profiles import MEMORY, Resource


@dataclass(frozen=True, slots=True)
class Parameters:
    """Holds the settings of a decision. `sample_size` is K, and None compares all eligible nodes."""

    sample_size: int | None = 3
    overcommit_percent: int = 400
    alpha_percent: int = 50
    mode: AccountingMode = AccountingMode.METRICS
    starting_cap: int | None = None  # How many Sandboxes may start on a node at once, unless it sets maxStarting.
    sampler: Sampler = Sampler.UNIFORM
    projected_usage: bool = False
    image_locality: bool = False
    memory_score: bool = False
    target_load_percent: int = 0  # With 0, no node is spare.
    memory_ceiling_percent: int = 80  # With 0, there is no ceiling.
    cpu_ceiling_percent: int = 0

    def ceiling_percent(self, resource: Resource) -> int:
        return self.memory_ceiling_percent if resource is MEMORY else self.cpu_ceiling_percent

    def has_ceiling(self, resource: Resource) -> bool:
        return self.ceiling_percent(resource) > 0

    def without_ceilings(self) -> Parameters:
        return replace(self, memory_ceiling_percent=0, cpu_ceiling_percent=0)
