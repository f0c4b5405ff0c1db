"""A bounded log of the latest placement decisions, used only by the dashboard."""

from collections import deque
from typing import NamedTuple

from sandberth.kube.resources.sandbox import Decision

MAX_ENTRIES = 40


class Entry(NamedTuple):
    """One decision with its status message. `number` counts this process's decisions."""

    number: int
    namespace: str
    name: str
    decision: Decision
    message: str


class DecisionLog:
    """The latest placement decisions. Adding one is cheap, because it was already built for the Sandbox's status."""

    def __init__(self, length: int = MAX_ENTRIES) -> None:
        self._entries: deque[Entry] = deque(maxlen=length)
        self._number = 0

    def add(self, namespace: str, name: str, decision: Decision, message: str) -> None:
        self._number += 1
        self._entries.append(Entry(self._number, namespace, name, decision, message))

    def newest_first(self) -> list[Entry]:
        return list(reversed(self._entries))
