"""Decides which of the Sandboxes without an eligible node are retried, and when. `lineup.py` has their order.

An "offer" retries the first head that fits one node (`offers.py`), and a "round" the first of each line. The offer is
only a shortcut: whatever it overlooks, the round still finds. Rounds are delayed so that they stay within the "limit"
of 100 retries a second (`pacing.py`).

    event                           retries                   how soon                 bound
    ------------------------------  ------------------------  -----------------------  ----------------------------
    a node gains room               an offer, if there are    50 ms, or later if the   one retry for each event, and
                                    several lines             search is long           10,000 namespaces a second

    a node reports or takes a       the same                  the same                 the same
    waiter while some are blocked

    either of those, or a head      a round                   0.1 s for each further   the limit
    leaves while some are blocked                             line, up to 5 s

    room may be anywhere, as after  a round                   50 ms                    the limit
    a change of flags or a dry run

    a Sandbox is blocked            a round                   5 s                      the limit

    a head is placed, leaves, or    the next for its offers,  at once                  one for each offer, plus one
    finds no room                   or one that is held back

    a head's rejection depends on   the other heads of its    at once                  once between two rounds, and
    its namespace                   line                                               it counts towards the limit

    none (the safety net)           each namespace's oldest   every four minutes       100 retries a second
                                    in each line

A Sandbox is "blocked" by what can end without an event: a ceiling, a failing node, or room that is kept for another. A
line is "held back" while it waits for those ahead of it to take their room. A Sandbox is "woken" from when it is queued
for a retry until that retry ends, with `remove_placed` if it got a node, or with `add` if it did not.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import Generic, TypeVar

from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.backlog import Head, Line, Lineup, Place
from sandberth.control.sandboxes.waiting.offers import OfferRules, Offers
from sandberth.control.sandboxes.waiting.pacing import BATCH_SECONDS, MAX_RETRIES_PER_SECOND, Alarm, RoundPacer

G = TypeVar("G", bound=Hashable)

# At a ceiling every report is a reason to look for heads, so that counts towards the limit too.
_NAMESPACES_PER_RETRY = 10
_MAX_NAMESPACES_SEARCHED_PER_SECOND = 10_000


class NodeQueue(Generic[G]):
    """Holds the Sandboxes that wait for a node. `enqueue` retries one by its UID. Others may only read `lineup`."""

    def __init__(
        self, enqueue: Callable[[str], None], rules: OfferRules[G], now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._enqueue = enqueue
        self._now_s = now_s
        self.lineup = Lineup(rules)
        # The UIDs of the waiting Sandboxes that were queued for a placement retry that has not finished yet.
        self._woken: set[str] = set()
        self._woken_by_safety_net: set[str] = set()  # Those of them that nothing else has woken.
        # For each line whose heads have all been woken since the last round, the UIDs that have found no room.
        self._without_room: dict[Line[G], set[str]] = {}
        self._held_back: set[Line[G]] = set()  # Those that may have room once those ahead of them are placed.
        self._offers = Offers(self.lineup, rules)
        self._offer_alarm = Alarm(self._wake_recipients)
        self._unlikely_offer_alarm = Alarm(self._wake_recipients)
        self._rounds = RoundPacer(self._begin_round, self.lineup.lines)
        self._rest_of_round: OrderedDict[Line[G], None] = OrderedDict()
        self._round_alarm = Alarm(self._continue_round)

    def __len__(self) -> int:
        return len(self.lineup)

    def __contains__(self, uid: object) -> bool:
        return uid in self.lineup

    def must_wait(self, uid: str, group: G) -> bool:
        """Return whether a Sandbox waits behind a head that stands for it, so that trying it is pointless."""
        line = self.lineup.line_of(uid)
        if line is None or line.group != group or uid in self._woken:
            return False
        return not self._is_head(uid)

    # --- results of retries ---

    def add(self, ticket: Ticket, group: G, *, is_held_back: bool = False, others_may_fit: bool = False) -> None:
        """Queue a Sandbox that has found no node.

        `is_held_back` means that others ahead of it need the room, and `others_may_fit` that the reason may not apply
        to other namespaces.
        """
        uid = ticket.uid
        was_woken = uid in self._woken
        self._end_retry(uid)
        line = self.lineup.line_of(uid)
        if line is None or line.group != group:
            place = self.lineup.place_of(ticket, group, self._now_s())
            self.remove(uid)
            line = self.lineup.join(place)
        if others_may_fit and line not in self._without_room:
            self._wake_other_heads(ticket, line)
            if not is_held_back:
                self._rounds.count_retries(len(line.tickets) // _NAMESPACES_PER_RETRY)
        if is_held_back:
            self._held_back.add(line)
            if was_woken and not self._is_head(uid):
                # Another Sandbox has moved ahead since this one was woken, and the room may be for it.
                self._wake_next_among([line])
        elif was_woken:
            # The retry found no room at all, so the next line gets its chance.
            if line in self._without_room:
                self._without_room[line].add(uid)
            self._held_back.discard(line)
            self._wake_next_among(self._held_back)
        if self._offers.has_recipient_among({uid}):
            self._wake_recipients()  # Another head may be next by now.

    def remove(self, uid: str) -> None:
        """Remove a Sandbox. If it was being retried or was a head, retry the one that is next."""
        line = self.lineup.line_of(uid)
        if line is None:
            return
        had_its_turn = uid in self._woken or self._is_head(uid)
        self._drop(uid, line)
        if had_its_turn:
            self._pass_on(line)

    def remove_placed(self, ticket: Ticket) -> None:
        """End the turn of a namespace whose Sandbox got a node. If that Sandbox had waited, retry the next one."""
        was_overlooked = self.was_overlooked(ticket.uid)
        self.lineup.send_to_back(ticket.namespace)
        line = self.lineup.line_of(ticket.uid)
        if line is not None:
            self._drop(ticket.uid, line)
            self._pass_on(line)
        if was_overlooked:
            self._woken_by_safety_net |= self._woken  # The next one owes its retry to the safety net too.

    def put_back(self, place: Place[G]) -> None:
        """Undo `remove_placed`."""
        self.lineup.join(place)

    # --- the safety net ---

    async def sweep(self) -> None:
        """Retry the oldest Sandbox of each namespace in each line, head or not."""
        oldest = [tickets[0].uid for line in self.lineup.lines.values() for tickets in line.tickets.values()]
        for uid in oldest:
            if uid in self.lineup and uid not in self._woken:
                self._wake(uid)
                self._woken_by_safety_net.add(uid)
            await asyncio.sleep(1 / MAX_RETRIES_PER_SECOND)

    def was_overlooked(self, uid: str) -> bool:
        """Return whether only the safety net is retrying a Sandbox, and nothing else was about to."""
        if uid not in self._woken_by_safety_net:
            return False
        if self._rounds.is_coming or self._rest_of_round or self._woken != self._woken_by_safety_net:
            return False
        return not self._rounds.is_rechecking or not self._is_head(uid)

    # --- changes of the cluster ---

    def offer(self, node_name: str) -> None:
        """Soon retry the head that is next for a node's room, if there is such a node, and all lines later."""
        self._open_offer(node_name, self._offer_alarm)

    def offer_if_blocked(self, node_name: str) -> None:
        """Offer a node that may have room for a blocked Sandbox. It seldom has, so a round does not yield to this."""
        if self._rounds.is_rechecking:
            self._open_offer(node_name, self._unlikely_offer_alarm)

    def _open_offer(self, node_name: str, alarm: Alarm) -> None:
        self._rounds.schedule_follow_up()
        lines = self.lineup.lines.values()
        if len(lines) <= 1:
            return  # The round is just as soon and as cheap.
        self._offers.open(node_name)
        if not alarm.is_set:
            # At a ceiling, the search may have to try each namespace of each line.
            namespaces = sum(len(line.tickets) for line in lines)
            alarm.set(max(BATCH_SECONDS, namespaces / _MAX_NAMESPACES_SEARCHED_PER_SECOND))

    def wake_soon(self) -> None:
        self._rounds.schedule()

    def recheck_later(self) -> None:
        """Note that a Sandbox is blocked."""
        self._rounds.schedule_recheck()

    # --- rounds ---

    def wake(self) -> None:
        """Run a whole round at once."""
        self._plan_round()
        while self._rest_of_round:
            self._wake_next_in_round()

    def _begin_round(self) -> None:
        self._plan_round()
        self._continue_round()

    def _plan_round(self) -> None:
        self._without_room.clear()
        self._held_back.clear()
        for head in sorted(self._next_heads(self.lineup.lines.values())):
            self._rest_of_round.setdefault(head.line)

    def _continue_round(self) -> None:
        """Retry one line in each turn of the event loop, or more slowly while an offer awaits its answer.

        Otherwise freed room would idle behind the whole round, and each retry would pay for choosing it in vain.
        """
        if not self._rest_of_round:
            return
        if self._offer_alarm.is_set:
            self._offer_alarm.cancel()
            self._wake_recipients()
        self._wake_next_in_round()
        is_offer_open = self._offers.has_recipient_among(self._woken)
        self._round_alarm.set(BATCH_SECONDS if is_offer_open else 0)

    def _wake_next_in_round(self) -> None:
        line, _ = self._rest_of_round.popitem(last=False)
        if line.size:
            self._wake_next_among([line])

    # --- choosing whom to wake ---

    def _is_head(self, uid: str) -> bool:
        return self.lineup.as_head(uid) is not None

    def _next_heads(self, lines: Iterable[Line[G]]) -> Iterator[Head[G]]:
        """Yield each line's first head that may still find room, or else its very first."""
        for heads in self.lineup.heads_by_line(lines):
            first = next(heads)
            without_room = self._without_room.get(first.line, ())
            if first.ticket.uid in without_room:
                yield next((head for head in heads if head.ticket.uid not in without_room), first)
            else:
                yield first

    def _drop(self, uid: str, line: Line[G]) -> None:
        self._end_retry(uid)
        self.lineup.leave(uid)
        if not line.size:
            self._without_room.pop(line, None)
            self._held_back.discard(line)

    def _pass_on(self, line: Line[G]) -> None:
        """Retry the next in order, after a Sandbox has left this line."""
        if self._rounds.is_rechecking:
            self._rounds.schedule_follow_up()  # A node may have been kept for that Sandbox, so any other may fit now.
        if line.size:
            self._held_back.add(line)
        if not self._wake_recipients():
            self._wake_next_among(self._held_back)

    def _wake_recipients(self) -> bool:
        """Retry those who are next for the nodes on offer. Return whether there were any."""
        uids = self._offers.advance(undecided=self._woken)
        for uid in uids:
            self._wake(uid)
        return bool(uids)

    def _wake_next_among(self, lines: Iterable[Line[G]]) -> None:
        head = min(self._next_heads(lines), default=None)
        if head is not None:
            self._held_back.discard(head.line)
            self._wake(head.ticket.uid)

    def _wake_other_heads(self, rejected: Ticket, line: Line[G]) -> None:
        self._without_room[line] = set()
        (heads,) = self.lineup.heads_by_line([line])
        for head in heads:
            if not head.is_first and head.ticket != rejected:
                self._wake(head.ticket.uid)
                self._rounds.count_retries(1)

    def _wake(self, uid: str) -> None:
        self._woken.add(uid)
        self._woken_by_safety_net.discard(uid)
        self._enqueue(uid)

    def _end_retry(self, uid: str) -> None:
        self._woken.discard(uid)
        self._woken_by_safety_net.discard(uid)
