"""The demo's parameters. Standard library only, because `--help` imports this."""

from dataclasses import dataclass

_OPTIMISTIC = "sandbox-placement-optimistic-resource-accounting"
_RECONCILED = "sandbox-placement-id-reconciliation"

# Setting -> flags. Each lists every key, because a merge patch keeps the keys that it omits.
SETTINGS = {
    "off": {_OPTIMISTIC: "false", _RECONCILED: "false"},
    "optimistic": {_OPTIMISTIC: "true", _RECONCILED: "false"},
    "reconciled": {_OPTIMISTIC: "false", _RECONCILED: "true"},
}


@dataclass(frozen=True, slots=True)
class Parameters:
    """One run; the defaults are the article's benchmark."""

    count: int = 500  # Sandboxes for each setting
    rate: float = 20.0  # per second, without waiting for earlier responses
    nodes: int = 10
    interval_seconds: float = 20.0  # between two reports, all nodes at once
    seed: int = 0  # of the foreign pods' sizes and of the operator's choices
    settings: tuple[str, ...] = tuple(SETTINGS)
    bed: str = "demo"
    node_cpu: str = "192"
    foreign_millicores: int = 4000  # maximum request of each node's foreign pod
    check: bool = True  # whether to fail if the spread is not as expected
    keep: bool = False  # leave the cluster up, with the last Sandboxes
