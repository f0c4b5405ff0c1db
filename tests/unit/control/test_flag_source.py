"""Tests how the operator handles late, repeated and reordered events of the flags ConfigMap."""

from typing import Any, cast

import pytest

from sandberth.control.cache.flags import FlagSource
from sandberth.kube import names
from sandberth.kube.api.errors import ApiError
from tests.unit.fake_api import Bench


def a_map(version: int, name: str = names.FLAGS_CONFIGMAP, namespace: str = names.NAMESPACE, **data: str) -> Any:
    metadata = {"name": name, "namespace": namespace, "uid": f"uid-{version}", "resourceVersion": str(version)}
    return {"metadata": metadata, "data": {key.replace("_", "-"): value for key, value in data.items()}}


@pytest.fixture
async def bench() -> Bench:
    return Bench()


@pytest.fixture
async def source(bench: Bench) -> FlagSource:
    return FlagSource(bench.state, lambda: None)


async def test_late_deletion_of_an_old_flags_configmap_does_not_reset_the_flags(
    bench: Bench, source: FlagSource
) -> None:
    source.observe(a_map(5, best_of_k_alpha="10"))
    source.observe(a_map(12, best_of_k_alpha="70"))

    source.deleted(a_map(10))
    source.observe(a_map(12, best_of_k_alpha="70"))

    assert bench.state.flags.best_of_k_alpha == 70


async def test_deleting_the_flags_configmap_resets_flags_to_their_defaults(bench: Bench, source: FlagSource) -> None:
    source.observe(a_map(5, best_of_k_alpha="10"))

    source.deleted(a_map(6))

    assert bench.state.flags.best_of_k_alpha == 50


async def test_older_version_of_the_flags_configmap_is_ignored(bench: Bench, source: FlagSource) -> None:
    source.observe(a_map(5, best_of_k_alpha="10"))

    source.observe(a_map(4, best_of_k_alpha="90"))

    assert bench.state.flags.best_of_k_alpha == 10


@pytest.mark.parametrize("other", [{"name": "others"}, {"namespace": "elsewhere"}])
async def test_configmap_with_another_name_or_namespace_does_not_change_the_flags(
    bench: Bench, source: FlagSource, other: dict[str, str]
) -> None:
    source.observe(a_map(5, best_of_k_alpha="10"))

    source.observe(a_map(9, **other, best_of_k_alpha="90"))
    source.deleted(a_map(10, **other))

    assert bench.state.flags.best_of_k_alpha == 10


class EventApi:
    """Keeps Events by name, as the API server does."""

    def __init__(self) -> None:
        self.events: dict[str, Any] = {}

    async def create_event(self, _: str, body: Any) -> None:
        name = body["metadata"]["name"]
        if name in self.events:
            raise ApiError(409, "AlreadyExists", "it exists")
        self.events[name] = body


async def test_two_operators_create_one_event_for_the_same_invalid_flags_version(
    caplog: pytest.LogCaptureFixture,
) -> None:
    api = EventApi()
    for _ in range(2):
        bench = Bench()
        bench.state.api = cast("Any", api)
        source = FlagSource(bench.state, lambda: None)
        source.observe(a_map(5, best_of_k_alpha="nonsense"))
        await bench.state.events.post(bench.state.api, bench.state.metrics, bench.now_s)

    assert len(api.events) == 1
    assert "could not be sent" not in caplog.text

    source.observe(a_map(6, best_of_k_alpha="other"))
    await bench.state.events.post(bench.state.api, bench.state.metrics, bench.now_s)
    assert len(api.events) == 2


async def test_invalid_flag_event_queued_an_hour_ago_is_not_posted(bench: Bench, source: FlagSource) -> None:
    api = EventApi()
    bench.state.api = cast("Any", api)
    source.observe(a_map(5, best_of_k_alpha="nonsense"))

    bench.now_s += 3600
    await bench.state.events.post(bench.state.api, bench.state.metrics, bench.now_s)

    assert api.events == {}


async def test_invalid_and_unknown_flags_are_counted_until_they_are_corrected(source: FlagSource) -> None:
    source.observe(a_map(5, best_of_k_alpha="much", best_of_k_alfa="1", best_of_k_beta="2", gamma="3"))
    wrong = dict(source.wrong)
    source.observe(a_map(6, best_of_k_alpha="10"))

    assert wrong == {"InvalidFlag": 1, "UnknownFlag": 3}
    assert source.wrong == {"InvalidFlag": 0, "UnknownFlag": 0}
