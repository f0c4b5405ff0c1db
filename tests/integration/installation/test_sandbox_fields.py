"""With the component sandbox-fields, Kustomize rewrites Sandboxes and pools as it does a Job. No cluster is needed."""

import json
import shutil

import pytest

from tests.integration.support.applying import sandbox_body
from tests.integration.support.pools import pool_body
from tests.support.helm import ROOT, kustomize

pytestmark = [pytest.mark.integration, pytest.mark.smoke]

OLD = {"name": "old"}
CONTAINER = {
    "name": "main",
    "image": "old",
    "env": [{"name": "A", "valueFrom": {"secretKeyRef": OLD}}, {"name": "B", "valueFrom": {"configMapKeyRef": OLD}}],
    "envFrom": [{"secretRef": OLD}, {"configMapRef": OLD}],
}
POD = {
    "containers": [CONTAINER],
    "initContainers": [CONTAINER],
    "imagePullSecrets": [OLD],
    "serviceAccountName": "old",
    "priorityClassName": "old",
    "volumes": [
        {"secret": {"secretName": "old"}},
        {"configMap": OLD},
        {"projected": {"sources": [{"secret": OLD}, {"configMap": OLD}]}},
        {"persistentVolumeClaim": {"claimName": "old"}},
    ],
}
JOB = {"apiVersion": "batch/v1", "kind": "Job", "metadata": OLD, "spec": {"template": {"spec": POD}}}
REFERENCED = [
    {"apiVersion": "v1", "kind": "ServiceAccount", "metadata": OLD},
    {"apiVersion": "v1", "kind": "PersistentVolumeClaim", "metadata": OLD},
    {"apiVersion": "scheduling.k8s.io/v1", "kind": "PriorityClass", "metadata": OLD},
]


def with_image(pod):
    container = pod["containers"][0]
    return {
        "image": container["image"],
        "env": container["env"],
        "imagePullSecrets": pod["imagePullSecrets"],
        "serviceAccountName": pod["serviceAccountName"],
    }


def with_template(pod):
    return {"podTemplate": {"spec": pod}}


def render(folder, spec, *, pool_fields=None, **fields):
    """Return by kind what Kustomize makes of a Job, and of a Sandbox and a pool with this spec."""
    pool = pool_body("default", spec, **(pool_fields or {}))
    items = [sandbox_body("default", spec), pool, JOB, *REFERENCED]
    kustomization = {
        "resources": ["objects.json"],
        "components": ["component"],
        "namePrefix": "new-",
        "images": [{"name": "old", "newTag": "2"}],
        "secretGenerator": [OLD],
        "configMapGenerator": [OLD],
        **fields,
    }
    shutil.copytree(ROOT / "manifests/components/sandbox-fields", folder / "component")
    (folder / "objects.json").write_text(json.dumps({"apiVersion": "v1", "kind": "List", "items": items}))
    (folder / "kustomization.yaml").write_text(json.dumps(kustomization))
    return {each["kind"]: each for each in kustomize(folder)}


@pytest.mark.parametrize("spec_of", [with_image, with_template])
def test_sandbox_and_pool_get_the_same_images_and_names_as_a_job(tmp_path, spec_of):
    rendered = render(tmp_path, spec_of(POD))

    expected = spec_of(rendered["Job"]["spec"]["template"]["spec"])
    assert '"old"' not in json.dumps(expected)
    assert rendered["Sandbox"]["spec"] == expected
    assert rendered["SandboxPool"]["spec"]["template"]["spec"] == expected


def test_image_volume_gets_the_new_tag(tmp_path):
    rendered = render(tmp_path, with_template({"volumes": [{"image": {"reference": "old"}}]}))

    expected = with_template({"volumes": [{"image": {"reference": "old:2"}}]})
    assert rendered["Sandbox"]["spec"] == expected
    assert rendered["SandboxPool"]["spec"]["template"]["spec"] == expected


each_way_to_set_metadata = pytest.mark.parametrize(
    ("part", "fields"),
    [
        ("labels", {"labels": [{"pairs": {"team": "a"}, "includeTemplates": True}]}),
        ("labels", {"labels": [{"pairs": {"team": "a"}, "includeSelectors": True}]}),
        ("labels", {"commonLabels": {"team": "a"}}),
        ("annotations", {"commonAnnotations": {"team": "a"}}),
    ],
)


@each_way_to_set_metadata
def test_pool_template_gets_the_same_labels_and_annotations_as_a_sandbox(tmp_path, part, fields):
    rendered = render(tmp_path, with_image(POD), **fields)

    assert rendered["Sandbox"]["metadata"][part] == {"team": "a"}
    assert rendered["SandboxPool"]["spec"]["template"]["metadata"] == {part: {"team": "a"}}


@each_way_to_set_metadata
def test_overlay_replaces_the_value_in_a_pod_template(tmp_path, part, fields):
    spec = {"podTemplate": {"metadata": {part: {"team": "old"}}}}

    rendered = render(tmp_path, spec, **fields)

    expected = {"podTemplate": {"metadata": {part: {"team": "a"}}}}
    assert rendered["Sandbox"]["spec"] == expected
    assert rendered["SandboxPool"]["spec"]["template"]["spec"] == expected


@pytest.mark.parametrize(("option", "selected"), [("includeSelectors", "a"), ("includeTemplates", "old")])
def test_pool_selector_changes_only_with_the_other_selectors(tmp_path, option, selected):
    pool_fields = {"selector": {"matchLabels": {"team": "old"}}}
    labels = [{"pairs": {"team": "a"}, option: True}]

    rendered = render(tmp_path, with_image(POD), pool_fields=pool_fields, labels=labels)

    assert rendered["SandboxPool"]["spec"]["selector"] == {"matchLabels": {"team": selected}}
