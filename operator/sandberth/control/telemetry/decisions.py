"""The last placement decisions, for whoever looks at the page: a bounded memory that nothing else depends on."""

from collections import deque
from typing import NamedTuple

from sandberth.kube.sandbox import Decision

LENGTH = 40


class Entry(NamedTuple):
    """One decision as it stands in a Sandbox's status, with its sentence; `number` counts the process's decisions."""

    number: int
    namespace: str
    name: str
    decision: Decision
    message: str


class DecisionLog:
    """The newest decisions. An entry costs the hot path one append: all that it holds was made for the status."""

    def __init__(self, length: int = LENGTH) -> None:
        self._entries: deque[Entry] = deque(maxlen=length)
        self._number = 0

    def add(self, namespace: str, name: str, decision: Decision, message: str) -> None:
        """Remember a decision; the oldest one goes."""
        self._number += 1
        self._entries.append(Entry(self._number, namespace, name, decision, message))

    def newest_first(self) -> list[Entry]:
        """Return what is remembered."""
        return list(reversed(self._entries))
