"""Tests changing feature flags with `kubectl patch configmap` while the operator runs."""

import pytest

from sandberth.kube import names
from tests.kind.driver import ClusterDriver, Object, a_sandbox
from tests.kind.installation import FlagsMap
from tests.kind.resources import wait_until_quiet

pytestmark = pytest.mark.alone


def placement_of(cluster: ClusterDriver, name: str, namespace: str) -> Object:
    """Apply a Sandbox and return its `status.placement` once it runs."""
    cluster.apply(a_sandbox(name), namespace)
    placement: Object = cluster.wait_for_phase(name, namespace=namespace, seconds=120)["status"]["placement"]
    return placement


def test_changed_flags_apply_to_the_next_placement(cluster: ClusterDriver, namespace: str, flags: FlagsMap) -> None:
    wait_until_quiet(cluster, namespace)  # An earlier test's Pod may still fill one of the two workers.
    flags.set(
        {
            "sandbox-placement-optimistic-resource-accounting": "true",
            "best-of-k-sample-size": "1",
            "best-of-k-max-overcommit": "300",
            "best-of-k-alpha": "7",
            "best-of-k-sampler": "deck",
        }
    )
    first = placement_of(cluster, "first", namespace)
    flags.set({"sandbox-placement-id-reconciliation": "true", "best-of-k-sample-size": "all"})
    second = placement_of(cluster, "second", namespace)

    assert (first["view"], first["sampled"]) == ("optimistic", 1)
    assert first["flags"] == {"k": "1", "overcommitPercent": 300, "alpha": 7, "sampler": "deck"}
    assert (second["view"], second["sampled"]) == ("reconciled", 2)
    assert second["flags"] == {"k": "all", "overcommitPercent": 300, "alpha": 7, "sampler": "deck"}


def test_overcommit_flag_sets_the_pods_cpu_request_but_not_its_limit(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap
) -> None:
    flags.set({"best-of-k-max-overcommit": "200"})

    placement_of(cluster, "box", namespace)

    pod = cluster.get("Pod", "box", namespace)
    assert pod is not None
    resources = pod["spec"]["containers"][0]["resources"]
    assert (resources["requests"]["cpu"], resources["limits"]["cpu"]) == ("25m", "50m")


def test_invalid_flag_value_causes_a_warning_event_and_keeps_the_last_valid_value(
    cluster: ClusterDriver, namespace: str, flags: FlagsMap
) -> None:
    flags.set({"best-of-k-alpha": "30"})
    # Events of earlier test runs remain for an hour, so the invalid flag value must be unique to this run.
    bad = f"a lot, says {namespace}"

    flags.patch({"best-of-k-alpha": bad})

    def warnings() -> list[Object]:
        return [event for event in cluster.list("Event", names.NAMESPACE) if bad in event.get("message", "")]

    (event,) = cluster.wait(warnings, "a warning about the flag")
    assert (event["type"], event["reason"]) == ("Warning", "InvalidFlag")
    assert event["message"].startswith(f"best-of-k-alpha={bad}: ")
    assert event["message"].endswith("it stays at 30")
    described = cluster.kubectl("describe", "configmap", names.FLAGS_CONFIGMAP, "--namespace", names.NAMESPACE).stdout
    assert f"best-of-k-alpha={bad}" in described.partition("Events:")[2]
    assert placement_of(cluster, "box", namespace)["flags"]["alpha"] == 30


def test_removed_flag_returns_to_its_default(cluster: ClusterDriver, namespace: str, flags: FlagsMap) -> None:
    flags.set({"best-of-k-sample-size": "1"})
    flags.patch({"best-of-k-sample-size": None})

    def sampled() -> int:
        name = f"box-{len(cluster.list(names.SANDBOX_KIND, namespace))}"
        return int(placement_of(cluster, name, namespace)["sampled"])

    cluster.wait(lambda: sampled() == 2, "both workers are compared again", 120, namespace)
