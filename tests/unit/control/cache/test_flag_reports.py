"""Tests what the operator says about its flags: in the log, in Events and in metrics."""

import logging
from unittest.mock import Mock

import pytest

from sandberth.control.cache.flags import FlagSource
from tests.support.events import posted_events
from tests.support.flagvalues import DEFAULTS, a_configmap
from tests.unit.fake_api import Harness


@pytest.fixture
def state():
    state = Harness().state
    state.flags = state.flag_defaults
    return state


@pytest.fixture
def source(state):
    return FlagSource(state, Mock())


def samples_of(metric):
    (family,) = metric.collect()
    counted = [sample for sample in family.samples if not sample.name.endswith("_created")]
    return {tuple(sample.labels.values()): sample.value for sample in counted}


def test_metric_and_log_show_the_flags_in_force_and_each_change(state, source, caplog):
    caplog.set_level(logging.INFO)
    assert samples_of(state.metrics.flag) == dict.fromkeys(DEFAULTS.items(), 1)
    assert source.problem_counts == {"InvalidFlag": 0, "UnknownFlag": 0}
    changed = {"best-of-k-sample-size": "5", "best-of-k-alpha": "70"}

    for version, data in enumerate(({}, changed, changed), start=1):
        source.observe(a_configmap(version, **data))

    assert samples_of(state.metrics.flag) == dict.fromkeys((DEFAULTS | changed).items(), 1)
    assert caplog.messages == [
        f"Effective flags: {DEFAULTS}",
        "Flags changed: best-of-k-sample-size: 3 -> 5, best-of-k-alpha: 50 -> 70",
    ]


@pytest.mark.parametrize(
    ("key", "value", "reasons"),
    [
        ("best-of-k-alpha", "much", ["InvalidFlag"]),
        ("best-of-k-alpha", "0.5", ["InvalidFlag", "FlagInPercent"]),
        ("max-starting-instances-per-node", "5", ["FlagWithoutEffect"]),
        ("best-of-k-max-overcommit", "4", ["LowOvercommit"]),
        ("best-of-k-memory-ceiling", "1", ["FlagVeryLow"]),
        ("other", "1", ["UnknownFlag"]),
    ],
)
async def test_each_problem_is_logged_counted_and_recorded_once_while_it_lasts(state, caplog, key, value, reasons):
    source = FlagSource(state, Mock())

    source.observe(a_configmap(1, **{key: value}))
    source.observe(a_configmap(2, **{key: value}))

    events = await posted_events(state)
    about = {"apiVersion": "v1", "kind": "ConfigMap", "name": "sandberth-flags", "namespace": "sandberth-system"}
    assert [(event["reason"], event["involvedObject"]) for event in events] == [
        (reason, about | {"uid": "uid-1"}) for reason in reasons
    ]
    assert all(key in event["message"] for event in events)
    assert caplog.messages == [f"ConfigMap sandberth-flags: {event['message']}" for event in events]
    assert samples_of(state.metrics.flag_problems) == {(key, reason): 1 for reason in reasons}


async def test_flag_that_is_lost_with_its_configmap_gets_an_event_without_a_uid(state, source):
    source.observe(a_configmap(1, best_of_k_alpha="70"))

    source.observe_deletion(a_configmap(2))

    (event,) = await posted_events(state)
    assert "uid" not in event["involvedObject"]
    assert samples_of(state.metrics.flag_problems) == {("best-of-k-alpha", "FlagReturnedToDefault"): 1}


def test_flag_outside_data_counts_as_unknown_and_its_message_says_where_it_belongs(state, source):
    body = a_configmap(1, nonsense="1")
    body["metadata"]["labels"] = {"best-of-k-alpha": "70"}

    source.observe(body)

    assert source.problem_counts["UnknownFlag"] == 2
    assert "best-of-k-alpha has no effect in metadata.labels: set flags under data" in state.ignored_flags
    assert ("best-of-k-alpha", "FlagMisplaced") in samples_of(state.metrics.flag_problems)


@pytest.mark.parametrize(("keys", "shown"), [("abcde", "a, b, c, d, e"), ("abcdef", "a, b, c, d, e and 1 more")])
def test_message_names_five_unknown_keys_and_counts_the_others(state, source, keys, shown):
    source.observe(a_configmap(1, **dict.fromkeys(keys, "1")))

    assert state.ignored_flags == (f"unknown flags are ignored: {shown}",)


async def test_quick_edits_get_more_events_than_the_usual_rate_limit_allows(state, source):
    for version in range(1, 31):
        source.observe(a_configmap(version, best_of_k_alpha=f"try {version}"))

    assert len(await posted_events(state)) == 30
