"""Tests that 300 Sandboxes all run, with a bounded number of requests, while half of all Pod creates fail."""

import os
import threading
import time
from collections import Counter
from collections.abc import Iterator
from typing import Self

import pytest

from tests.integration.conftest import Kubectl
from tests.integration.support.faulty import Faulty
from tests.integration.support.harness import Objects, wait_for
from tests.integration.support.sandboxes import Sandboxes, attempt_of, wait_until_views_match_pods
from tests.long.chaos.rules import Fault, Rule

pytestmark = [pytest.mark.integration, pytest.mark.soak]

COUNT = 300
# `make faults` sets STORM_SECONDS, the time during which the operator's create requests fail at random, to one minute.
STORM_SECONDS = float(os.environ.get("SANDBERTH_STORM_SECONDS", "20"))
MAX_POSTS_EACH = 6.0
MAX_REQUESTS_EACH = 16.0
POST = ("create",)
STORM = (
    {"fault": Fault.STATUS, "status": 429, "retry_after_seconds": 2, "probability": 0.30},
    {"fault": Fault.STATUS, "status": 503, "probability": 0.10},
    {"fault": Fault.STATUS, "status": 500, "probability": 0.05},
    {"fault": Fault.CUT, "probability": 0.05},
)


@pytest.fixture
def sandboxes(objects: Objects, namespace: str, faulty: Faulty, kubectl: Kubectl) -> Iterator[Sandboxes]:
    faulty.wait_for_watches()
    yield Sandboxes(objects, namespace)
    faulty.network.heal()
    kubectl("delete", "sandboxes", "--all", "-n", namespace, "--wait=false")


class Monitor:
    """Polls Sandbox phases and the operator's probes in the background, to catch short-lived failures."""

    def __init__(self, sandboxes: Sandboxes, faulty: Faulty) -> None:
        self.phases: Counter[str] = Counter()
        self.probes: Counter[int | None] = Counter()
        self._sandboxes = sandboxes
        self._faulty = faulty
        self._over = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._over.set()
        self._thread.join(timeout=30)

    def _run(self) -> None:
        while not self._over.wait(1):
            self.phases |= self._sandboxes.phases()
            self.probes.update([self._faulty.program.probe("livez"), self._faulty.program.probe("readyz")])


def test_every_sandbox_runs_with_one_pod_when_half_of_all_creates_fail(
    sandboxes: Sandboxes, objects: Objects, faulty: Faulty
) -> None:
    asked = Counter(faulty.proxy.asked)
    faulty.proxy.rules = [Rule(**rule, verbs=POST) for rule in STORM]
    began = time.monotonic()

    with Monitor(sandboxes, faulty) as monitor:
        for number in range(COUNT):
            left = began + number * STORM_SECONDS / COUNT - time.monotonic()
            if left > 0:
                time.sleep(left)  # The sleep only limits the rate at which Sandboxes are created.
            sandboxes.apply(f"box-{number}")
        sandboxes.all_run(COUNT, 150)  # With injected faults, creating one Pod can fail a dozen times in a row.
        wait_for(lambda: time.monotonic() - began > STORM_SECONDS, STORM_SECONDS, "the storm is over")

    injected = faulty.proxy.injected
    assert monitor.phases["Failed"] == 0
    assert set(monitor.probes) <= {200, None}
    # On a busy machine, a health probe of the operator may occasionally time out.
    assert monitor.probes[None] < monitor.probes[200] / 10
    assert sandboxes.one_pod_each()
    assert all(attempt_of(pod) == 1 for pod in objects.list("Pod", sandboxes.namespace))
    assert min(injected["status 429"], injected["status 503"], injected["status 500"], injected["cut"]) > 0
    asked = Counter(faulty.proxy.asked) - asked
    posts = asked["create", "pods"] / COUNT
    requests = sum(n for (verb, resource), n in asked.items() if resource.startswith(("pods", "sandboxes"))) / COUNT
    print(f"{posts:.2f} POSTs and {requests:.2f} requests a Sandbox; injected: {dict(injected)}")
    assert posts < MAX_POSTS_EACH
    assert requests < MAX_REQUESTS_EACH
    faulty.network.heal()
    wait_until_views_match_pods(objects)
    assert faulty.is_running()
