"""Tests that a value either reaches a service's program unchanged, or fails the sample."""

import os
import subprocess
import sys
from functools import partial

import pytest

from sandberth.client.private import Private
from sandberth.frameworks.evaluations import endings
from sandberth.frameworks.evaluations.compose import compose_plan
from sandberth.frameworks.evaluations.plan import ConfigError, Service
from sandberth.frameworks.evaluations.running import SampleLostError
from sandberth.frameworks.inspect_ai.framework import INSPECT
from tests.support.inspect_fakes import Cluster

IMPOSSIBLE = pytest.mark.parametrize(
    ("value", "problem"),
    [("é" * 70_000, "has 140008 bytes"), ("a\0b", "contains a zero byte"), ("\udcff", "is not valid UTF-8")],
    ids=["large", "zero", "binary"],
)


@IMPOSSIBLE
@pytest.mark.parametrize("kind", [str, Private])
@pytest.mark.parametrize("names", [["default"], ["default", "db"]], ids=["alone", "second service"])
async def test_value_that_cannot_be_passed_fails_the_sample_with_its_name_before_any_request(
    value, problem, kind, names
):
    services = {name: {"image": "a:1", "command": "sleep 9"} for name in names}
    services[names[-1]]["environment"] = ["ARCHIVE"]
    planner = partial(compose_plan, INSPECT, {"services": services}, {"ARCHIVE": kind(value)})
    cluster = Cluster()

    with pytest.raises(ConfigError, match=f"the variable ARCHIVE {problem}"):
        await cluster.samples.start(planner, "task", "sample")

    assert cluster.requests == []


@pytest.mark.parametrize(
    ("keys", "problem"),
    [
        ({"environment": {f"V{number}": "a" * (120_000 + number) for number in range(9)}}, "V8 is the largest"),
        ({"environment": {"-i": "1"}}, "variable -i starts with"),
        ({"command": ["echo", "a" * 140_000]}, "word 2 of a service's command has 140000 bytes"),
    ],
)
async def test_sample_fails_for_too_many_bytes_an_impossible_name_or_a_long_word(keys, problem):
    with pytest.raises(ConfigError, match=problem):
        await Cluster().start(**keys)


async def test_value_that_is_too_large_only_while_it_is_escaped_is_accepted():
    cluster = Cluster()

    await cluster.start({"A": "$(" * 60_000}, environment=["A"], shm_size="1m")

    assert cluster.requests == ["create"]


@IMPOSSIBLE
async def test_variable_of_one_command_that_cannot_be_passed_fails_the_sample(value, problem):
    sample = await Cluster().start()

    with pytest.raises(SampleLostError, match=f"the variable ARCHIVE {problem}"):
        sample.command_env(sample.plan.services[0], {"ARCHIVE": value})

    assert sample.loss


async def test_each_command_gets_the_variables_that_a_shell_may_change_and_the_container_keeps_them():
    fragile = {"demo.mode": "single", "PWD": "a", "USER": "b"}

    sample = await Cluster().start(environment=fragile | {"PLAIN": "c"})

    assert sample.plan.services[0].env == fragile
    assert sample.plan.fields["env"] == fragile | {"PLAIN": "c"}


@pytest.mark.skipif(sys.platform != "linux", reason="the shell reads /proc")
@pytest.mark.parametrize("shell", ["/bin/sh", "/bin/bash"])
def test_program_gets_its_variables_through_the_shell_that_records_its_end(tmp_path, shell):
    variables = {"demo.mode": "é *\n\x01\n", "demo-key": "", "IFS": ":", "PWD": "a", "PS1": "b", "PLAIN": "c"}
    _, *words = endings.recorded(Service(program=("cat", "/proc/self/environ")))
    words = [word.replace(endings._RECORD, str(tmp_path / "record")) for word in words]

    printed = subprocess.check_output([shell, *words], env=variables | {"PATH": os.environ["PATH"]}, text=True)

    assert set(printed.split("\0")) >= {f"{name}={value}" for name, value in variables.items()}
