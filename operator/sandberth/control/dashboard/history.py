"""How evenly the nodes were loaded over the last half hour."""

from collections import deque
from collections.abc import Iterable

INTERVAL_SECONDS = 5.0
MAX_SAMPLES = 361  # The dashboard's history keeps half an hour of samples, including the first and the last.


class ImbalanceHistory:
    """Keeps the coefficient of variation of node load at fixed intervals. A value is None if nothing was placed."""

    def __init__(self, length: int = MAX_SAMPLES) -> None:
        self._values: deque[float | None] = deque(maxlen=length)

    def add(self, cv: float | None) -> None:
        self._values.append(None if cv is None else round(cv, 4))

    def values(self) -> Iterable[float | None]:
        return self._values
