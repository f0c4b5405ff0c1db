"""Output is never stored where it could get the Sandbox evicted, or take its memory."""

import pytest

from sandberth.client.commands.podspec import pod_spec_of
from sandberth.client.commands.storage import PLACES, places_for


def limited(size, name="main"):
    return {"name": name, "resources": {"limits": {"ephemeral-storage": size}}}


def mounting(path, **volume):
    container = {"name": "main", "volumeMounts": [{"name": "volume", "mountPath": path}]}
    return {"containers": [container], "volumes": [{"name": "volume", **volume}]}


@pytest.mark.parametrize(
    ("pod_spec", "places"),
    [
        ({"containers": [{"name": "main"}]}, PLACES),
        ({"containers": [limited("1Gi")]}, PLACES),
        ({"containers": [limited("1023Mi")]}, ()),
        ({"containers": [{"name": "main"}], "initContainers": [limited("50Mi", "sidecar")]}, ()),
        (mounting("/tmp", emptyDir={}), PLACES),
        (mounting("/tmp/", emptyDir={"medium": "Memory"}), ("/var/tmp", "/")),
        (mounting("/var", emptyDir={"sizeLimit": "10Mi"}), ("/tmp", "/")),
        (mounting("/var/tmp", persistentVolumeClaim={"claimName": "data"}), ("/tmp", "/")),
        (mounting("/tmp/data", emptyDir={"medium": "Memory"}), PLACES),
        ({"containers": [{"name": "main"}], "runtimeClassName": "gvisor"}, ("/var/tmp", "/")),
    ],
)
def test_only_large_local_disks_are_used(pod_spec, places):
    assert places_for(pod_spec, "main") == places


@pytest.mark.parametrize(
    ("spec", "places"),
    [
        ({"image": "a", "resources": {"cpu": 1}}, PLACES),
        ({"image": "a", "resources": {"ephemeralStorage": "500Mi"}}, ()),
        ({"podTemplate": {"spec": {"containers": [limited(2**20)]}}}, ()),
    ],
)
def test_disk_limit_comes_from_the_sandbox_if_its_pod_cannot_be_read(spec, places):
    assert places_for(pod_spec_of({"spec": spec}, "main"), "main") == places
