"""Decides which of the Sandboxes that wait for a node are retried, and when. `__init__.py` defines the words.

An offer is only a shortcut: whatever it overlooks, the next round still finds. Rounds are delayed so that they stay
within the "limit" of 100 retries a second.

    event                           retries                   how soon                 bound
    ------------------------------  ------------------------  -----------------------  ----------------------------
    a node gains room               an offer, if there are    50 ms, or later if the   one retry for each event, and
                                    several groups            search is long           10,000 namespaces a second

    a node reports, or takes a      as in the first row
    waiting Sandbox, while some
    are blocked

    an event above, or a head       a round                   0.1 s for each further   the limit
    leaves while some are blocked                             group, up to 5 s

    a node is deleted               as in the row above

    room may be anywhere, as after  a round                   50 ms                    the limit
    a change of flags or a dry run

    a Sandbox is blocked            a round                   5 s                      the limit

    a head is placed, leaves, or    the next for its offers,  at once                  one for each offer, plus one
    finds no room                   or the first group that
                                    may have room

    a head's rejection depends on   the other heads of its    at once                  once between two rounds, and
    its namespace                   group                                              it counts towards the limit

    none (the safety net)           each namespace's oldest   every four minutes       100 retries a second
                                    in each group

A retry begins when the Sandbox is put into the work queue. It ends with `remove_placed` if the Sandbox got a node, and
with `add` if it did not.

With thousands of combinations of group and namespace, even an offer takes a few tenths of a second. When hundreds of
nodes gain room at once, each start costs up to three times the usual CPU.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator

from sandberth.control.sandboxes.reconcile.work import Ticket
from sandberth.control.sandboxes.waiting.backlog import Backlog, Entry, Group, Head
from sandberth.control.sandboxes.waiting.offers import Offers
from sandberth.control.sandboxes.waiting.order import GroupKey, QueueRules
from sandberth.control.sandboxes.waiting.pacing import BATCH_SECONDS, MAX_RETRIES_PER_SECOND, Alarm, RoundPacer

# Searching this many namespaces for heads counts as one retry towards the limit. While Sandboxes wait at a ceiling,
# each node report starts such a search.
_NAMESPACES_PER_RETRY = 10
_MAX_NAMESPACES_SEARCHED_PER_SECOND = 10_000


class NodeQueue:
    """Holds the Sandboxes that wait for a node. Other code may read `backlog`, but must not change it.

    `enqueue` puts a Sandbox's UID into the controller's work queue, which reconciles it.
    """

    def __init__(
        self, enqueue: Callable[[str], None], rules: QueueRules, now_s: Callable[[], float] = time.monotonic
    ) -> None:
        self._enqueue = enqueue
        self._now_s = now_s
        self.backlog = Backlog(rules)
        self._retrying: set[str] = set()  # The UIDs of the Sandboxes whose retry has not ended yet.
        self._retrying_for_safety_net: set[str] = set()  # Those of them that nothing else has retried.
        # For each group whose heads have all been retried since the last round, the UIDs that have found no room.
        self._without_room: dict[Group, set[str]] = {}
        # These groups have met kept room, or their head has left. They are retried one after the other, in order.
        self._may_have_room: set[Group] = set()
        self._offers = Offers(self.backlog, rules)
        self._offer_alarm = Alarm(self._retry_recipients)
        self._unlikely_offer_alarm = Alarm(self._retry_recipients)
        self._rounds = RoundPacer(self._begin_round, self.backlog.groups)
        self._rest_of_round: OrderedDict[Group, None] = OrderedDict()
        self._round_alarm = Alarm(self._continue_round)

    def __len__(self) -> int:
        return len(self.backlog)

    def __contains__(self, uid: object) -> bool:
        return uid in self.backlog

    def must_wait(self, uid: str, key: GroupKey) -> bool:
        """Return whether a Sandbox waits behind a head that stands for it, so that trying it is pointless."""
        group = self.backlog.group_of(uid)
        if group is None or group.key != key or uid in self._retrying:
            return False
        return not self._is_head(uid)

    # --- changes of the cluster ---

    def offer(self, node_name: str) -> None:
        """Soon retry the first head that fits a node, and plan a round. With no such node, only the round follows."""
        self._open_offer(node_name, self._offer_alarm)

    def offer_if_blocked(self, node_name: str) -> None:
        """Offer a node only while a Sandbox is blocked. That seldom helps, so it does not interrupt a round."""
        if self._rounds.is_rechecking:
            self._open_offer(node_name, self._unlikely_offer_alarm)

    def _open_offer(self, node_name: str, alarm: Alarm) -> None:
        self._rounds.schedule_follow_up()
        groups = self.backlog.groups.values()
        if len(groups) <= 1:
            return  # The round is just as soon and as cheap.
        self._offers.open(node_name)
        if not alarm.is_set:
            # At a ceiling, the search may have to try each namespace of each group.
            namespaces = sum(len(group.tickets) for group in groups)
            alarm.set(max(BATCH_SECONDS, namespaces / _MAX_NAMESPACES_SEARCHED_PER_SECOND))

    def schedule_round(self) -> None:
        self._rounds.schedule()

    def schedule_follow_up(self) -> None:
        """Ask for a round that will probably place nobody, and so can wait for a few seconds."""
        self._rounds.schedule_follow_up()

    def recheck_later(self) -> None:
        """Note that a Sandbox is blocked, so that a round follows even if nothing happens."""
        self._rounds.schedule_recheck()

    # --- results of retries ---

    def add(self, ticket: Ticket, key: GroupKey, *, met_kept_room: bool = False, others_may_fit: bool = False) -> None:
        """Queue a Sandbox that has found no node.

        `met_kept_room` means that it would have fitted a node whose room is kept for another, and `others_may_fit`
        that the reason for its rejection may not apply to other namespaces.
        """
        uid = ticket.uid
        was_retried = uid in self._retrying
        self._end_retry(uid)
        group = self.backlog.group_of(uid)
        if group is None or group.key != key:
            entry = self.backlog.entry_for(ticket, key, self._now_s())
            self.remove(uid)
            group = self.backlog.join(entry)
        if others_may_fit and group not in self._without_room:
            self._retry_other_heads(ticket, group)
            if not met_kept_room:
                self._rounds.count_retries(len(group.tickets) // _NAMESPACES_PER_RETRY)
        if met_kept_room:
            self._may_have_room.add(group)
            if was_retried and not self._is_head(uid):
                # Another Sandbox of its group has moved ahead during the retry, and the room may be for that one.
                self._retry_next_among([group])
        elif was_retried:
            # The retry found no room at all, so the next group gets its chance.
            if group in self._without_room:
                self._without_room[group].add(uid)
            self._may_have_room.discard(group)
            self._retry_next_among(self._may_have_room)
        if self._offers.has_recipient_among({uid}):
            self._retry_recipients()  # Another head may be next by now.

    def remove(self, uid: str) -> None:
        """Remove a Sandbox. If it was being retried or was a head, retry the one that is next."""
        group = self.backlog.group_of(uid)
        if group is None:
            return
        stood_for_others = uid in self._retrying or self._is_head(uid)
        self._drop(uid, group)
        if stood_for_others:
            self._pass_on(group)

    def remove_placed(self, ticket: Ticket) -> None:
        """End the turn of a namespace whose Sandbox got a node. If that Sandbox had waited, retry the next one."""
        was_overlooked = self.was_overlooked(ticket.uid)
        self.backlog.end_turn(ticket.namespace)
        group = self.backlog.group_of(ticket.uid)
        if group is not None:
            self._drop(ticket.uid, group)
            self._pass_on(group)
        if was_overlooked:
            # After a missed event, a node has room for three waiting Sandboxes. The safety net retries only the first,
            # and each placement then retries the next. The metric of overlooked Sandboxes must count all three.
            self._retrying_for_safety_net |= self._retrying

    def put_back(self, entry: Entry) -> None:
        """Undo `remove_placed`."""
        self.backlog.join(entry)

    # --- the safety net ---

    async def sweep(self) -> None:
        """Retry the oldest Sandbox of each namespace in each group, head or not."""
        oldest = [tickets[0].uid for group in self.backlog.groups.values() for tickets in group.tickets.values()]
        for uid in oldest:
            if uid in self.backlog and uid not in self._retrying:
                self._retry(uid)
                self._retrying_for_safety_net.add(uid)
            await asyncio.sleep(1 / MAX_RETRIES_PER_SECOND)

    def was_overlooked(self, uid: str) -> bool:
        """Return whether only the safety net is retrying a Sandbox, and nothing else was about to."""
        if uid not in self._retrying_for_safety_net:
            return False
        if self._rounds.is_coming or self._rest_of_round or self._retrying != self._retrying_for_safety_net:
            return False
        return not self._rounds.is_rechecking or not self._is_head(uid)

    # --- rounds ---

    def run_round(self) -> None:
        """Run a whole round at once."""
        self._plan_round()
        while self._rest_of_round:
            self._retry_next_in_round()

    def _begin_round(self) -> None:
        self._plan_round()
        self._continue_round()

    def _plan_round(self) -> None:
        self._without_room.clear()
        self._may_have_room.clear()
        for head in sorted(self._next_heads(self.backlog.groups.values())):
            self._rest_of_round.setdefault(head.group)

    def _continue_round(self) -> None:
        """Retry one group in each iteration of the event loop, or more slowly while an offer awaits its answer.

        Offers go first, or freed room would stay idle until the round has ended. Meanwhile each of the round's retries
        would choose that room, only to find that it is kept for the offer's recipient.
        """
        if not self._rest_of_round:
            return
        if self._offer_alarm.is_set:
            self._offer_alarm.cancel()
            self._retry_recipients()
        self._retry_next_in_round()
        is_offer_open = self._offers.has_recipient_among(self._retrying)
        self._round_alarm.set(BATCH_SECONDS if is_offer_open else 0)

    def _retry_next_in_round(self) -> None:
        group, _ = self._rest_of_round.popitem(last=False)
        if group.size:
            self._retry_next_among([group])

    # --- choosing whom to retry ---

    def _is_head(self, uid: str) -> bool:
        return self.backlog.as_head(uid) is not None

    def _next_heads(self, groups: Iterable[Group]) -> Iterator[Head]:
        """Yield each group's first head that may still find room, or else its very first."""
        for heads in self.backlog.heads_by_group(groups):
            first = next(heads)
            without_room = self._without_room.get(first.group, ())
            if first.ticket.uid in without_room:
                yield next((head for head in heads if head.ticket.uid not in without_room), first)
            else:
                yield first

    def _drop(self, uid: str, group: Group) -> None:
        self._end_retry(uid)
        self.backlog.leave(uid)
        if not group.size:
            self._without_room.pop(group, None)
            self._may_have_room.discard(group)

    def _pass_on(self, group: Group) -> None:
        """Retry the next in order, after a Sandbox has left this group."""
        if self._rounds.is_rechecking:
            self._rounds.schedule_follow_up()  # A node may have been kept for that Sandbox, so any other may fit now.
        if group.size:
            self._may_have_room.add(group)
        if not self._retry_recipients():
            self._retry_next_among(self._may_have_room)

    def _retry_recipients(self) -> bool:
        """Retry those who are next for the nodes on offer. Return whether there were any."""
        uids = self._offers.advance(undecided=self._retrying)
        for uid in uids:
            self._retry(uid)
        return bool(uids)

    def _retry_next_among(self, groups: Iterable[Group]) -> None:
        head = min(self._next_heads(groups), default=None)
        if head is not None:
            self._may_have_room.discard(head.group)
            self._retry(head.ticket.uid)

    def _retry_other_heads(self, rejected: Ticket, group: Group) -> None:
        self._without_room[group] = set()
        (heads,) = self.backlog.heads_by_group([group])
        for head in heads:
            if not head.is_first and head.ticket != rejected:
                self._retry(head.ticket.uid)
                self._rounds.count_retries(1)

    def _retry(self, uid: str) -> None:
        self._retrying.add(uid)
        self._retrying_for_safety_net.discard(uid)
        self._enqueue(uid)

    def _end_retry(self, uid: str) -> None:
        self._retrying.discard(uid)
        self._retrying_for_safety_net.discard(uid)
