"""Times the offers and rounds of the queue for nodes. The table in `nodequeue.py` says what asks for them."""

import asyncio
from collections.abc import Callable, Sized

BATCH_SECONDS = 0.05  # Events within this time share one offer or round.
MAX_RETRIES_PER_SECOND = 100  # In a full cluster, each retry checks every node.
_RECHECK_SECONDS = 5.0
_FOLLOW_UP_SECONDS_PER_GROUP = 0.1
_MAX_FOLLOW_UP_SECONDS = 5.0


class Alarm:
    """Calls a function once after a delay. Setting it again meanwhile changes nothing."""

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback
        self._handle: asyncio.TimerHandle | None = None

    @property
    def is_set(self) -> bool:
        return self._handle is not None

    def set(self, seconds: float) -> None:
        if self._handle is None:
            self._handle = asyncio.get_running_loop().call_later(seconds, self._ring)

    def cancel(self) -> None:
        if self._handle is not None:
            self._handle.cancel()
            self._handle = None

    def _ring(self) -> None:
        self._handle = None
        self._callback()


class RoundPacer:
    """Calls `run_round`, which costs one retry for each of the `groups`. One round serves all who have asked for it."""

    def __init__(self, run_round: Callable[[], None], groups: Sized) -> None:
        self._run_round = run_round
        self._groups = groups
        self._not_before_s = 0.0
        self._round = Alarm(self._begin_round)
        self._follow_up = Alarm(self.schedule)
        self._recheck = Alarm(self._run_recheck)
        self._is_recheck_due = False  # It stays due until the next round shows who is still blocked.

    @property
    def is_coming(self) -> bool:
        return self._round.is_set or self._follow_up.is_set

    @property
    def is_rechecking(self) -> bool:
        """Whether a Sandbox has lately been blocked, so that each report of a node may help it."""
        return self._recheck.is_set or self._is_recheck_due

    def schedule(self) -> None:
        """Ask for a round as soon as the limit on retries allows."""
        if self._round.is_set:
            return
        now_s = asyncio.get_running_loop().time()
        self._not_before_s = max(self._not_before_s, now_s + BATCH_SECONDS)
        self._round.set(self._not_before_s - now_s)
        self.count_retries(len(self._groups))

    def schedule_follow_up(self) -> None:
        """Ask for the round that follows an offer. It will probably find nothing, so a costlier one comes later."""
        other_groups = len(self._groups) - 1
        if other_groups > 0:
            self._follow_up.set(min(other_groups * _FOLLOW_UP_SECONDS_PER_GROUP, _MAX_FOLLOW_UP_SECONDS))
        else:
            self.schedule()

    def schedule_recheck(self) -> None:
        self._recheck.set(_RECHECK_SECONDS)

    def count_retries(self, retries: int) -> None:
        self._not_before_s += retries / MAX_RETRIES_PER_SECOND

    def _run_recheck(self) -> None:
        self._is_recheck_due = True
        if not self._follow_up.is_set:
            self.schedule()

    def _begin_round(self) -> None:
        self._follow_up.cancel()
        self._is_recheck_due = False
        self._run_round()
