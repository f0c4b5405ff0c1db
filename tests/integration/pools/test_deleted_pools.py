"""Deletes a pool in the middle of a burst of claims, with the real garbage collector."""

import random
from collections import defaultdict
from threading import Timer

import pytest

from sandberth.kube import names
from tests.integration.support.bursts import apply_burst
from tests.integration.support.harness import wait_for
from tests.integration.support.history import history_of
from tests.integration.support.node_group import condition
from tests.integration.support.pools import Pool
from tests.integration.support.sandboxes import Sandboxes

pytestmark = [pytest.mark.integration, pytest.mark.usefixtures("operator")]

SANDBOXES = 50
PROPAGATIONS = ["Background", "Foreground", "Orphan"]


@pytest.mark.parametrize("seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 20))])
def test_every_sandbox_runs_in_exactly_one_pod_if_its_pool_is_deleted_during_a_burst(
    cluster, objects, namespace, history, seed
):
    sandboxes = Sandboxes(objects, namespace)
    Pool(objects, namespace, ready=SANDBOXES, start="OnClaim").full()
    options = {"propagationPolicy": PROPAGATIONS[seed % len(PROPAGATIONS)]}
    delay_seconds = random.Random(seed).uniform(0.05, 0.8)
    deletion = Timer(delay_seconds, objects.delete, [names.SANDBOXPOOL_KIND, "pool", namespace], options)

    with history_of(cluster, namespace, "pods") as pods:
        deletion.start()
        apply_burst(sandboxes, SANDBOXES, command=["run"], recovery="Never")
        deletion.join()
        wait_for(lambda: not objects.list("Pod", namespace, label_selector=names.WARM_LABEL), 60)
        wait_for(lambda: count_ready(sandboxes) == SANDBOXES, 60, lambda: f"all are Ready, not {sandboxes.phases()}")
        wait_for(lambda: len(pods_ever_owned(pods)) == SANDBOXES)

    owned = pods_ever_owned(pods)
    for name, pod_names in owned.items():
        ready_in = {each["podName"] for each in history.statuses(name) if is_ready(each)}
        assert len(pod_names) == 1
        assert ready_in <= pod_names


def is_ready(status):
    return condition(status, "Ready").get("status") == "True"


def count_ready(sandboxes):
    listed = sandboxes.objects.list(names.SANDBOX_KIND, sandboxes.namespace)
    return sum(is_ready(sandbox.get("status", {})) for sandbox in listed)


def pods_ever_owned(pods):
    """Return the names of each Sandbox's Pods, by its own name."""
    owned = defaultdict(set)
    for pod in tuple(pods.versions):
        for owner in pod["metadata"].get("ownerReferences", []):
            if owner["kind"] == names.SANDBOX_KIND:
                owned[owner["name"]].add(pod["metadata"]["name"])
    return owned
