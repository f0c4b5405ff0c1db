"""Logs a node's problem once when it begins, and once when it is over."""

import logging

from sandberth.control.nodes.conditions import problem_of
from sandberth.core.placement.fleet import Node

LOG = logging.getLogger(__name__)


class NodeProblemLog:
    def __init__(self) -> None:
        self._logged_reasons: dict[str, str] = {}  # By the Node's UID.

    def update(self, node: Node, now_s: float) -> None:
        uid = node.facts.uid
        logged_reason = self._logged_reasons.get(uid)
        problem = problem_of(node, now_s)
        if problem is not None and problem.reason != logged_reason:
            LOG.warning("%s.", problem.sentence)
            self._logged_reasons[uid] = problem.reason
        elif problem is None and logged_reason is not None and node.facts.ready:
            LOG.info("Node %s has recovered (it was %s).", node.facts.name, logged_reason)
            self.forget(uid)

    def forget(self, uid: str) -> None:
        self._logged_reasons.pop(uid, None)
