"""The demo's parameters. Standard library only, because `--help` imports this."""

from dataclasses import dataclass

_OPTIMISTIC = "sandbox-placement-optimistic-resource-accounting"
_RECONCILED = "sandbox-placement-id-reconciliation"

# The feature flags for each accounting mode of the demo. Each mode sets both flags, because a merge patch of the
# ConfigMap would keep the previous mode's value for an omitted flag.
SETTINGS = {
    "off": {_OPTIMISTIC: "false", _RECONCILED: "false"},
    "optimistic": {_OPTIMISTIC: "true", _RECONCILED: "false"},
    "reconciled": {_OPTIMISTIC: "false", _RECONCILED: "true"},
}


@dataclass(frozen=True, slots=True)
class DemoParameters:
    """The settings of one demo. The defaults reproduce the benchmark of the article that Sandberth is based on."""

    count: int = 500  # The number of Sandboxes to create in each accounting mode.
    rate: float = 20.0  # Sandboxes created per second, if the machine keeps up.
    nodes: int = 10
    interval_seconds: float = 20.0  # All nodes report together, after every `rate * interval_seconds` Sandboxes.
    seed: int = 0  # The random seed for the sizes of foreign Pods and for the operator's choices.
    settings: tuple[str, ...] = tuple(SETTINGS)
    cluster: str = "demo"
    node_cpu: str = "192"
    foreign_millicores: int = 4000
    check: bool = True  # Whether the demo fails if the Sandboxes are not spread over the nodes as expected.
    keep: bool = False  # Whether the demo leaves its cluster running at the end, with the last burst's Sandboxes.
