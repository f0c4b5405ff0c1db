"""Brings the replicas' histories into `status.gateway`. It does no I/O.

    a replica reports new names     ->  the status gets them, which takes at most one write for each, up to a bound
    a client annotates a question   ->  it gets a number among the changes of lists, and goes to every replica
    every replica has answered it   ->  one write repeats the question, with the latest refusals

The replicas keep their histories, so a new leader only has to ask again, even if the Sandbox has ended.
"""

from collections.abc import Callable
from dataclasses import dataclass, field

from sandberth.kube.gatewayfeed import MAX_REFUSED, MAX_USED, History
from sandberth.kube.hostnames import host_name
from sandberth.kube.resources.sandbox import GatewayStatus

MAX_REFUSAL_LENGTH = 400


@dataclass(slots=True)
class _Heard:
    """What the replicas have told this leader of one Sandbox."""

    history: History = field(default_factory=History)
    question: str | None = None
    answered: str | None = None


class Histories:
    def __init__(self, requeue: Callable[[str], None]) -> None:
        self._requeue = requeue
        self._heard: dict[str, _Heard] = {}  # By the Sandbox's UID.
        self._unanswered: dict[str, int] = {}  # The number of each Sandbox's open question.

    def ask(self, uid: str, question: str, number: int) -> bool:
        """Open a question, and return whether it is new."""
        heard = self._heard.setdefault(uid, _Heard())
        if heard.question == question:
            return False
        heard.question = question
        self._unanswered[uid] = number
        return True

    def asked_after(self, number: int) -> list[str]:
        return [uid for uid, asked in self._unanswered.items() if asked > number]

    def add(self, uid: str, reported: History) -> None:
        known = self._heard.setdefault(uid, _Heard()).history
        for name in reported.used:
            if host_name(name) == name and known.add_name(name):
                self._requeue(uid)
        for message, wall_s in reported.refused.items():
            known.add_refusal(printable_refusal(message), wall_s)

    def confirm(self, number: int) -> None:
        """Close the questions up to this number, which every replica has answered."""
        for uid in self._unanswered.keys() - self.asked_after(number):
            del self._unanswered[uid]
            self._heard[uid].answered = self._heard[uid].question
            self._requeue(uid)

    def forget(self, uid: str) -> None:
        self._heard.pop(uid, None)
        self._unanswered.pop(uid, None)

    def added_to(self, stored: GatewayStatus, uid: str) -> GatewayStatus:
        """Return the status with what the replicas have told. It keeps what earlier leaders and replicas have left."""
        heard = self._heard.get(uid)
        if heard is None:
            return stored
        used = tuple(dict.fromkeys([*(stored.used or ()), *heard.history.used]))
        is_truncated = stored.used_is_truncated or len(used) > MAX_USED
        status = stored.model_copy(update={"used": used[:MAX_USED] or None, "used_is_truncated": is_truncated or None})
        if heard.answered in {None, stored.question}:
            return status  # A program can cause refusals without end, so only a question brings the latest ones.
        refused = heard.history.refused
        older = [each for each in stored.last_refused or () if each not in refused]
        latest = (*older, *sorted(refused, key=refused.__getitem__))[-MAX_REFUSED:]
        return status.model_copy(update={"question": heard.answered, "last_refused": latest or None})


def printable_refusal(message: str) -> str:
    """Return a refusal as short and printable text, because it comes from hostile code."""
    return "".join(each if " " <= each <= "~" else "?" for each in message[:MAX_REFUSAL_LENGTH])
