"""Prepares the test process, so that a run is repeatable and wastes little CPU time."""

import gc
import signal
import socket
from functools import lru_cache
from unittest import mock

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests.support.environment import isolate_environment

# A fixture would be too late, because Typer reads its variables when it is imported.
isolate_environment()

# pyproject.toml sets the seed. A database would replay the failures of other seeds.
settings.register_profile(
    "seeded",
    derandomize=False,
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.load_profile("seeded")
# Hypothesis also draws the constants of all modules that are imported so far, and has no setting against that. So a
# test's examples would depend on which others its worker has run.
mock.patch("hypothesis.internal.conjecture.providers.is_local_module_file", return_value=False).start()

gc.set_threshold(50_000)

# A shell starts background jobs with SIGINT ignored, and child processes inherit that. Restore the handler, or the
# programs under test would not react to Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser):
    parser.addoption("--kubelets", default="kwok", help="kwok or builtin, for the integration tests' shared cluster")


@given(st.none())
def start_hypothesis(_):
    """Its first run checks that something refers to its random generator, and would overlook a frozen object."""


def pytest_collection_finish():
    start_hypothesis()
    gc.freeze()  # The modules and tests stay to the end, so searching them for garbage would only take time.


@pytest.fixture(scope="session", autouse=True)
def _commands_are_built_once():
    """Typer would inspect all commands again for each call, which takes longer than most tests."""
    import typer.main  # noqa: PLC0415 - It must see the isolated environment.

    with mock.patch.object(typer.main, "get_group", lru_cache(typer.main.get_group)):
        yield


@pytest.fixture
def refusing_url():
    """The URL of a loopback port that is taken, so that no other program serves it, and that refuses connections."""
    with socket.socket() as taken:
        taken.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{taken.getsockname()[1]}"
