"""Applies many Sandboxes, all at once or at a steady rate."""

import json
import time
from concurrent.futures import ThreadPoolExecutor

from tests.integration.conftest import Kubectl
from tests.integration.support.applying import a_sandbox, an_image_spec
from tests.integration.support.sandboxes import Sandboxes

BURST = 200
BURST_PER_SECOND = 60


def apply_burst(sandboxes: Sandboxes, count: int = BURST, **fields: object) -> None:
    started = time.monotonic()

    def apply(number: int) -> None:
        pause = started + number / BURST_PER_SECOND - time.monotonic()
        if pause > 0:
            time.sleep(pause)  # The sleep only limits the rate at which Sandboxes are created.
        sandboxes.apply(f"box-{number}", **fields)

    with ThreadPoolExecutor(4) as threads:
        list(threads.map(apply, range(count)))


def apply_all(sandboxes: Sandboxes, kubectl: Kubectl, count: int, annotations: dict[str, str]) -> None:
    spec = an_image_spec("100m", "64Mi", recovery="Recreate")
    items = [
        json.loads(a_sandbox(sandboxes.namespace, spec, f"box-{number}", annotations=annotations))
        for number in range(count)
    ]
    kubectl("create", "-f", "-", input=json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
