"""The loop that replays usage traces in fixed steps of time.

In each step, waiting Sandboxes start, the nodes whose turn it is report, and all Sandboxes advance in their traces. A
Sandbox runs as soon as it is placed. `memory.py` and `cpu.py` say what arrives, and what a node does that runs short.
"""

from abc import ABC, abstractmethod
from collections.abc import Sequence

REPORT_SECONDS = 20


class Replay[N](ABC):
    """One run, on nodes of the type N."""

    def _loop(self, nodes: Sequence[N], step_seconds: int) -> None:
        now_s = 0
        while not self._is_over(now_s):
            now_s += step_seconds
            self._start_waiting(now_s)
            for index, node in enumerate(nodes):
                phase_seconds = index * REPORT_SECONDS // len(nodes)
                if (now_s + phase_seconds) % REPORT_SECONDS < step_seconds:
                    self._report(node, now_s)
                self._advance(node, now_s)

    @abstractmethod
    def _is_over(self, now_s: int, /) -> bool: ...

    @abstractmethod
    def _start_waiting(self, now_s: int) -> None: ...

    @abstractmethod
    def _report(self, node: N, now_s: int) -> None: ...

    @abstractmethod
    def _advance(self, node: N, now_s: int) -> None: ...
