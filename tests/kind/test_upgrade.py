"""Upgrading the manifests while Sandboxes run, with a rollout of every Sandberth program."""

import os
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import pytest
import yaml

from sandberth.kube import names
from tests.kind.bed import KindBed, a_sandbox, new_namespace
from tests.kind.installation import (
    OPERATOR,
    PROGRAMS,
    FlagsMap,
    flags_in_force,
    is_ready,
    pods_of,
    report_of,
    roll_out,
    wait_for_true_views,
)

pytestmark = pytest.mark.alone

OVERLAY = Path(__file__).parents[2] / "manifests" / "overlays" / "kind"
BOXES = [f"box-{number}" for number in range(4)]
FLAGS = {"sandbox-placement-id-reconciliation": "true", "best-of-k-alpha": "35"}


@dataclass(frozen=True)
class Upgrade:
    """The namespace of the Sandboxes that ran during the upgrade, and the state before it."""

    namespace: str
    traces: dict[str, Any]
    operators: set[str]


def traces(bed: KindBed, namespace: str) -> dict[str, Any]:
    """Return the values that would change if a Sandbox were modified or restarted."""
    pods = {pod["metadata"]["name"]: pod for pod in bed.list("Pod", namespace)}
    return {
        each["metadata"]["name"]: (
            each["status"],
            each["metadata"]["generation"],
            (pod := pods[each["metadata"]["name"]])["metadata"]["uid"],
            [container["containerID"] for container in pod["status"]["containerStatuses"]],
            [container["restartCount"] for container in pod["status"]["containerStatuses"]],
        )
        for each in bed.list(names.SANDBOX_KIND, namespace)
    }


def run(bed: KindBed, namespace: str) -> dict[str, Any]:
    """Apply Sandboxes, and return what they are like once they are Ready."""
    bed.apply([a_sandbox(box) for box in BOXES], namespace)
    for box in BOXES:
        bed.wait_for_phase(box, namespace=namespace, seconds=120)

    def settled() -> bool:
        return all(status["conditions"][-1]["status"] == "True" for status, *_ in traces(bed, namespace).values())

    bed.wait(settled, "they are Ready", 60, namespace)
    return traces(bed, namespace)


def next_version(folder: Path) -> Path:
    """Return a kustomize overlay that adds a Pod annotation, so that every program rolls out."""
    release = [{"op": "add", "path": "/spec/template/metadata/annotations", "value": {"example.com/release": "next"}}]
    kustomization = {
        "resources": [os.path.relpath(OVERLAY, folder.resolve())],
        "patches": [
            {"target": {"kind": kind, "namespace": names.NAMESPACE}, "patch": yaml.safe_dump(release)}
            for kind in ("Deployment", "DaemonSet")
        ],
    }
    (folder / "kustomization.yaml").write_text(yaml.safe_dump(kustomization))
    return folder


@pytest.fixture(scope="module")
def upgrade(bed: KindBed, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Upgrade]:
    """Apply the upgrade. It is not undone: it only adds an annotation, which the next test run removes."""
    flags, nodes = FlagsMap(bed), (bed.control_plane, *bed.workers)
    with new_namespace(bed) as namespace:
        flags.set(FLAGS)
        before = Upgrade(namespace, run(bed, namespace), {pod["metadata"]["uid"] for pod in pods_of(bed, OPERATOR)})
        epochs = {node: report_of(bed, node).epoch for node in nodes}

        bed.kubectl("apply", "--kustomize", str(next_version(tmp_path_factory.mktemp("next"))))
        bed.apply(a_sandbox("meanwhile"), namespace)
        roll_out(bed, *PROGRAMS)
        bed.wait(lambda: all(report_of(bed, node).epoch > epochs[node] for node in nodes), "reports of that version")
        yield before
        flags.restore()


def test_upgrade_leaves_running_sandboxes_unchanged(bed: KindBed, upgrade: Upgrade) -> None:
    assert not upgrade.operators & {pod["metadata"]["uid"] for pod in pods_of(bed, OPERATOR)}

    bed.wait_for_phase("meanwhile", namespace=upgrade.namespace, seconds=120)

    assert upgrade.traces.items() <= traces(bed, upgrade.namespace).items()
    wait_for_true_views(bed)


def test_upgrade_keeps_the_feature_flags(bed: KindBed, upgrade: Upgrade) -> None:
    assert FlagsMap(bed).data.items() >= FLAGS.items()
    in_force = {key: {value} for key, value in FLAGS.items()}
    bed.wait(lambda: in_force.items() <= flags_in_force(bed).items(), "every operator has them")

    bed.apply(a_sandbox("next"), upgrade.namespace)

    placement = bed.wait_for_phase("next", namespace=upgrade.namespace, seconds=120)["status"]["placement"]
    assert (placement["view"], placement["flags"]["alpha"]) == ("reconciled", 35)


def test_upgraded_operator_is_ready_within_90_seconds(bed: KindBed, upgrade: Upgrade) -> None:
    for pod in filter(is_ready, pods_of(bed, OPERATOR)):
        started = pod["status"]["containerStatuses"][0]["state"]["running"]["startedAt"]
        ready = next(each for each in pod["status"]["conditions"] if each["type"] == "Ready")["lastTransitionTime"]
        seconds = (datetime.fromisoformat(ready) - datetime.fromisoformat(started)).total_seconds()
        print(f"the operator was ready {seconds:.0f} s after its start")
        assert seconds <= 90  # It takes about 5 s on an idle machine.
