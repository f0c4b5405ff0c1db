"""Prepares the test process, and defines hypothesis profiles: `ci` repeats its examples, `default` draws new ones."""

import ast
import gc
import os
import signal
import sys

from hypothesis import HealthCheck, settings

settings.register_profile("default", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile(
    "ci", derandomize=True, deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("ci" if os.environ.get("CI") else "default")

# A shell starts background jobs with SIGINT ignored, and child processes inherit that. Restore the handler, or the
# programs under test would not react to Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)


def pytest_addoption(parser):
    parser.addoption("--kubelets", default="kwok", help="kwok or builtin, for the integration tests' shared cluster")


def parse_without_garbage_collection(*arguments, parse=ast.parse, **options):
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        return parse(*arguments, **options)
    finally:
        if was_enabled:
            gc.enable()


# Work around CPython issue 106905: before Python 3.11.8, `ast.parse` raises SystemError if garbage collection triggers
# a nested `ast.parse`. Hypothesis and pytest both call `ast.parse`, and can nest that way.
if sys.version_info < (3, 11, 8):
    ast.parse = parse_without_garbage_collection
