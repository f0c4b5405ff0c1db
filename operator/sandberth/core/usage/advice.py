"""Says how much memory Sandboxes of one size should reserve, from what they have held (`held.py`).

The answer is what the median one has held. Their mean usage is too little for builds that idle first, and their highest
peak would let one runaway job halve the density of all.
"""

from collections import Counter
from statistics import median_low

_MIN_RECORDS = 3


def advised_memory_bytes(records: Counter[int], *, without_record: int) -> int | None:
    """Return the memory to reserve, or None unless most of the Sandboxes have held more than they reserve.

    `records` says how many Sandboxes have held each amount.
    """
    with_record = records.total()
    if with_record < _MIN_RECORDS or with_record <= without_record:
        return None
    return median_low(records.elements())
