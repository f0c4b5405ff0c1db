import asyncio
import json
from dataclasses import replace
from pathlib import Path

import pytest

from sandberth.flags import KEYS, Flags, read
from sandberth.kube.resources.sandbox import Sandbox
from sandberth.lab.demo.burst import run_on_schedule, sandbox_manifest
from sandberth.lab.demo.localcluster import foreign_sizes
from sandberth.lab.demo.parameters import SETTINGS, Parameters
from sandberth.lab.demo.results import results, save_results
from tests.unit.lab.demo.test_statistics import an_outcome


async def test_demo_burst_starts_each_create_on_schedule_even_while_earlier_creates_are_running() -> None:
    clock = asyncio.get_running_loop().time
    starts: list[float] = []
    all_started = asyncio.Event()

    async def job() -> None:
        starts.append(clock())
        if len(starts) == 5:
            all_started.set()
        # Each job waits until all five have started, so the test times out if jobs run one after another.
        await all_started.wait()

    done: list[int] = []
    begin = clock()
    async with asyncio.timeout(10):
        late = await run_on_schedule([job] * 5, 50, done.append)

    assert all(start >= begin + number / 50 for number, start in enumerate(starts))
    assert done == [1, 2, 3, 4, 5]
    assert late >= 0


async def test_demo_burst_starts_no_more_creates_after_one_create_fails() -> None:
    started = 0

    async def job() -> None:
        nonlocal started
        started += 1
        raise ValueError("refused")

    with pytest.raises(ValueError, match="refused"):
        await run_on_schedule([job] * 1000, 10, lambda _done: None)

    assert started < 10


def test_demo_sandbox_is_valid_and_has_one_cpu_and_one_gibibyte() -> None:
    sandbox = Sandbox.model_validate(sandbox_manifest(7))

    assert (sandbox.spec.resources.cpu, sandbox.spec.resources.memory) == ("1", "1Gi")


def test_demo_settings_use_only_known_flags_and_valid_values() -> None:
    for data in SETTINGS.values():
        reading = read(data, Flags())

        assert set(data) <= set(KEYS)
        assert (reading.problems, reading.unknown) == ((), ())


def test_every_accounting_mode_in_the_demo_sets_the_same_flag_keys() -> None:
    assert len({frozenset(data) for data in SETTINGS.values()}) == 1


def test_demo_background_load_is_bounded_and_reproducible_from_the_seed() -> None:
    sizes = foreign_sizes(Parameters(nodes=50, seed=3))

    assert sizes == foreign_sizes(Parameters(nodes=50, seed=3))
    assert sizes != foreign_sizes(Parameters(nodes=50, seed=4))
    assert all(0 <= size <= 4000 for size in sizes)


def test_demo_json_output_has_an_entry_for_each_configuration(tmp_path: Path) -> None:
    outcomes = [replace(an_outcome(), setting=setting) for setting in SETTINGS]

    save_results(results(Parameters(), outcomes, []), tmp_path / "demo.json")

    stored = json.loads((tmp_path / "demo.json").read_text())
    assert list(stored["settings"]) == ["off", "optimistic", "reconciled"]
    for entry in stored["settings"].values():
        assert set(entry) == {"cv_count", "cv_allocated", "max", "min", "counts", "running", "seconds"}
    assert stored["parameters"]["count"] == 500
