"""The stored state of a kind cluster."""

import json
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Self


@dataclass(slots=True)
class KindState:
    """The content of a kind cluster's state file. `complete` is True once `up` has succeeded."""

    nodes: int
    image: str
    programs_directory: str
    server: str = ""
    complete: bool = False
    closed: bool = True  # Whether firewalls block the nodes' outgoing connections.

    @classmethod
    def read(cls, path: Path) -> Self | None:
        """Read the cluster's state file. Return None if it is missing or invalid, for example after a full disk."""
        try:
            return cls(**json.loads(path.read_text()))
        except OSError, ValueError, TypeError:
            return None

    def write(self, path: Path) -> None:
        """Write the cluster's state file atomically."""
        unfinished = path.with_suffix(".new")
        unfinished.write_text(json.dumps(asdict(self), indent=1))
        unfinished.replace(path)
