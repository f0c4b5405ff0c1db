"""Restores Ctrl-C handling and defines hypothesis profiles: `ci` repeats its examples, `default` draws new ones."""

import os
import signal

from hypothesis import HealthCheck, settings

settings.register_profile("default", deadline=None, suppress_health_check=[HealthCheck.too_slow])
settings.register_profile(
    "ci", derandomize=True, deadline=None, print_blob=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("ci" if os.environ.get("CI") else "default")

# A shell starts background jobs with SIGINT ignored, and child processes inherit that. Restore the handler, or the
# programs under test would not react to Ctrl-C.
signal.signal(signal.SIGINT, signal.default_int_handler)
