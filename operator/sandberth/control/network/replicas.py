"""Tracks how far each replica of the gateway has followed the lists, and when one counts as lost. It does no I/O.

Changes are numbered. A replica that falls silent keeps its link for a while, and so holds back every confirmation until
it returns or counts as lost. A confirmation is therefore never ahead of an interruption.

A replica's Pod may vanish between two leaders, and leave no trace in the cache. So each replica is told its peers, and
repeats them to the next leader, which then expects each of them to dial.
"""

import asyncio
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from sandberth.control.cache.gateway import MAX_FORMER_REPLICAS, CachedGateway
from sandberth.kube.gatewayfeed import SILENCE_SECONDS

# A replica notices a dead leader only by its silence, and dials the new one after that.
FIRST_DIAL_SECONDS = 2 * SILENCE_SECONDS
REDIAL_SECONDS = SILENCE_SECONDS


@dataclass(eq=False, slots=True)
class Link:
    """One connection of a replica."""

    replica_uid: str
    unsent: set[str] = field(default_factory=set)  # The Pod addresses whose entries it lacks.
    has_news: asyncio.Event = field(default_factory=asyncio.Event)
    sent: int = 0  # The number of the last change that it was sent.
    answered: int = 0  # The number of the last change that it has put in force.
    busy: list[str] | None = None  # Once it is stopping, the Sandboxes that are still connected to it.
    has_reported_crash: bool = False
    is_inherited: bool = False  # It has not dialled, and is expected only because a peer has named it.
    lost_at_s: float = inf  # Set once it is disconnected.


class Links:
    """Holds the newest link of each replica."""

    def __init__(self, gateway: CachedGateway, now_s: float) -> None:
        self._gateway = gateway
        self._first_dial_ends_s = now_s + FIRST_DIAL_SECONDS
        # A new leader expects each of these, because one may have been lost together with the last leader.
        # One that has crashed while no operator led is not ready, and reports the crash only when it dials.
        expected = [uid for uid, pod in gateway.replicas.items() if (pod.ready or pod.ran) and not pod.deleting]
        self._links = {uid: Link(uid, lost_at_s=self._first_dial_ends_s) for uid in expected}
        self._former: deque[str] = deque(maxlen=MAX_FORMER_REPLICAS)  # The replicas whose links were removed.

    def __bool__(self) -> bool:
        return bool(self._links)

    def open(self, replica_uid: str, addresses: Iterable[str]) -> Link:
        link = Link(replica_uid, set(addresses))
        link.has_news.set()
        self._links[replica_uid] = link
        return link

    def expect(self, peers: Iterable[str]) -> None:
        """Wait for the replicas that only an earlier leader knew. One whose Pod is gone is lost at the next review."""
        for uid in peers:
            if uid not in self._links and uid not in self._former:
                self._links[uid] = Link(uid, is_inherited=True, lost_at_s=self._first_dial_ends_s)

    def peers(self) -> list[str]:
        """Return the replicas that are not known to be stopping. One that is stopping may vanish without harm."""
        deleting = {uid for uid, pod in self._gateway.replicas.items() if pod.deleting}
        return [uid for uid, link in self._links.items() if link.busy is None and uid not in deleting]

    def is_current(self, link: Link) -> bool:
        return self._links.get(link.replica_uid) is link

    def close(self, link: Link, now_s: float) -> None:
        """Give a replica time to dial again, unless it has said that it stops and that no Sandbox is connected."""
        link.lost_at_s = now_s if link.busy == [] else now_s + REDIAL_SECONDS

    def remove_lost(self, now_s: float) -> list[Link]:
        lost = [link for link in self._links.values() if self._is_lost(link, now_s)]
        for link in lost:
            del self._links[link.replica_uid]
            self._former.append(link.replica_uid)
            if link.is_inherited and link.replica_uid in self._gateway.stopped_in_order:
                link.busy = []  # It found no leader to tell.
        return lost

    def _is_lost(self, link: Link, now_s: float) -> bool:
        is_disconnected = link.lost_at_s < inf
        cannot_return = link.replica_uid not in self._gateway.replicas
        return link.lost_at_s <= now_s or (is_disconnected and cannot_return)

    def announce(self, addresses: Iterable[str]) -> None:
        for link in self._links.values():
            link.unsent.update(addresses)
            link.has_news.set()

    def last_answered(self) -> int:
        """Return the number of the last change that is in force on every replica that may serve, or 0."""
        # A replica that is cut off from the operator serves its old lists for as long as its Pod is ready.
        if any(pod.ready and uid not in self._links for uid, pod in self._gateway.replicas.items()):
            return 0
        return min((link.answered for link in self._links.values()), default=0)

    def lacks_replica(self, now_s: float) -> bool:
        """Return whether new connections reach no replica, or one that does not know the current lists."""
        # The Service leaves out a replica that is not ready, even one that follows the lists.
        if not any(pod.ready for pod in self._gateway.replicas.values()):
            return True
        if now_s < self._first_dial_ends_s:
            return False
        return not self._links or any(uid not in self._links for uid in self._gateway.serving)
