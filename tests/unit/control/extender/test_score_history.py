"""Tests the extender's history of decisions, which `sandberth explain` and the dashboard read."""

import json
from random import Random

from sandberth.control.extender import history as history_module
from sandberth.control.extender.history import DecisionHistory, Scored
from sandberth.core.placement.parameters import Parameters
from tests.support.builders import NOW_S, a_fleet, a_node, some_requirements
from tests.support.placing import choose


def a_decision(name="pod", node="node-a"):
    requirements = some_requirements()
    parameters = Parameters()
    choice = choose(a_fleet(a_node(node)), requirements, parameters=parameters, rng=Random(0), now_s=NOW_S)
    return Scored("team", name, choice, requirements, parameters, wall_s=0.0)


def test_scheduler_extender_remembers_the_latest_decision_for_a_pod_that_it_scored_twice():
    history = DecisionHistory()
    history.add("uid", a_decision(node="node-a"))
    history.add("uid", a_decision(node="node-b"))

    document = json.loads(history.document("uid"))

    assert [candidate["node"] for candidate in document["decision"]["candidates"]] == ["node-b"]


def test_scheduler_extender_forgets_its_oldest_decision_when_its_history_is_full(monkeypatch):
    monkeypatch.setattr(history_module, "_MAX_DECISIONS", 2)
    history = DecisionHistory()
    uids = ["first", "second", "third"]

    for uid in uids:
        history.add(uid, a_decision())

    assert [uid for uid in uids if history.document(uid) is not None] == ["second", "third"]


def test_scheduler_extender_publishes_each_decision_to_the_dashboard_once_and_in_order():
    history = DecisionHistory()
    for name in ("first", "second"):
        history.add(f"uid-{name}", a_decision(name))

    history.newest_first()

    assert [entry.name for entry in history.newest_first()] == ["second", "first"]
