"""Tests that each field of a Sandbox's spec says what it does beside a podTemplate and on an older installation.

"Add a field" in CONTRIBUTING.md has the steps that these tests check.
"""

from enum import Enum, auto
from pathlib import Path
from typing import NamedTuple

import pytest
import yaml
from pydantic import ValidationError
from pydantic.alias_generators import to_camel

from sandberth.client.fields import SandboxFields
from sandberth.control.scheduling.requirements import requirements_of
from sandberth.kube import names
from sandberth.kube.newfields import NEW_FIELDS
from sandberth.kube.podbuilding.building import build_pod
from sandberth.kube.resources.sandbox import SandboxSpec
from tests.released.surface import recorded
from tests.unit.sandbox_specs import a_sandbox, a_template, an_image

ROOT = Path(__file__).parents[3]
CRD = "crds/sandboxes.sandberth.dev.yaml"
POLICY = "manifests/base/admission-sandboxes.yaml"
SECTIONS = ("resources", "placement", "lifetime")


class BesideTemplate(Enum):
    APPLIES = auto()  # It changes the Pod or the choice of its node.
    APPLIES_TO_SANDBOX = auto()  # It governs the Sandbox's life, whatever its Pod is.
    REJECTED = auto()
    REJECTED_IF_NEW = auto()  # Only admission rejects it, because stored Sandboxes may have it.


class Origin(Enum):
    ORIGINAL = auto()  # It was released without a guard.
    GUARDED = auto()  # An annotation makes an older installation reject it (`kube/newfields.py`).


APPLIES, APPLIES_TO_SANDBOX, REJECTED, REJECTED_IF_NEW = BesideTemplate
ORIGINAL, GUARDED = Origin


class SpecField(NamedTuple):
    beside_template: BesideTemplate
    origin: Origin
    example: object  # A value other than the default.


FIELDS = {
    "image": SpecField(REJECTED, ORIGINAL, "alpine"),
    "command": SpecField(REJECTED, ORIGINAL, ["sleep"]),
    "args": SpecField(REJECTED, ORIGINAL, ["1"]),
    "env": SpecField(REJECTED, ORIGINAL, [{"name": "A", "value": "b"}]),
    "ports": SpecField(REJECTED, ORIGINAL, [{"containerPort": 80}]),
    "imagePullSecrets": SpecField(REJECTED, ORIGINAL, [{"name": "registry"}]),
    "serviceAccountName": SpecField(REJECTED, ORIGINAL, "agent"),
    "runAs": SpecField(REJECTED, ORIGINAL, "NonRoot"),
    "stdin": SpecField(REJECTED, ORIGINAL, True),
    "tty": SpecField(REJECTED, ORIGINAL, True),
    "imagePullPolicy": SpecField(REJECTED, GUARDED, "Never"),
    "runtimeClassName": SpecField(REJECTED, GUARDED, "gvisor"),
    "allowPrivilegeEscalation": SpecField(REJECTED, GUARDED, True),
    "activeDeadlineSeconds": SpecField(REJECTED, GUARDED, 60),
    "network": SpecField(APPLIES, GUARDED, "Isolated"),
    "allowedHosts": SpecField(APPLIES_TO_SANDBOX, GUARDED, ["pypi.org"]),
    "recovery": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, "Recreate"),
    "suspended": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, True),
    "resources.cpu": SpecField(APPLIES, ORIGINAL, "2"),
    "resources.minCpu": SpecField(REJECTED, GUARDED, "100m"),
    "resources.memory": SpecField(APPLIES, ORIGINAL, "2Gi"),
    "resources.memoryLimit": SpecField(REJECTED, GUARDED, "4Gi"),
    "resources.ephemeralStorage": SpecField(REJECTED_IF_NEW, ORIGINAL, "1Gi"),
    "resources.extended": SpecField(REJECTED_IF_NEW, ORIGINAL, {"example.com/gpu": 1}),
    "placement.nodeSelector": SpecField(APPLIES, ORIGINAL, {"disk": "fast"}),
    "placement.preferredNode": SpecField(APPLIES, ORIGINAL, "node-a"),
    "placement.architecture": SpecField(APPLIES, ORIGINAL, "arm64"),
    "placement.tolerations": SpecField(APPLIES, GUARDED, [{"operator": "Exists"}]),
    "lifetime.shutdownTime": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, "2030-01-01T00:00:00Z"),
    "lifetime.shutdownPolicy": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, "Delete"),
    "lifetime.ttlSecondsAfterFinished": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, 60),
    "lifetime.startDeadlineSeconds": SpecField(APPLIES_TO_SANDBOX, ORIGINAL, 60),
}


def paths_of(*kinds):
    return [path for path, field in FIELDS.items() if field.beside_template in kinds or field.origin in kinds]


def paths_in_the_model():
    paths = set()
    for name, field in SandboxSpec.model_fields.items():
        if name in SECTIONS:
            paths |= {f"{name}.{inner.alias}" for inner in field.annotation.model_fields.values()}
        elif name != "pod_template":
            paths.add(field.alias)
    return paths


def with_field(spec, path):
    section, _, name = path.rpartition(".")
    value = {name: FIELDS[path].example}
    return spec | ({section: spec.get(section, {}) | value} if section else value)


def pod_and_requirements(spec):
    sandbox = a_sandbox(spec)
    requirements = requirements_of(sandbox.spec)
    run_as = sandbox.spec.run_as or "Root"
    pod = build_pod(sandbox, 1, requirements, node_name="a", node_uid="u", overcommit_percent=100, run_as=run_as)
    del pod["metadata"]["annotations"][names.SPEC_ANNOTATION]  # This digest changes with every field.
    return pod, requirements


def has_effect(path, spec):
    return pod_and_requirements(with_field(spec, path)) != pod_and_requirements(spec)


def spec_schema():
    (version,) = yaml.safe_load((ROOT / CRD).read_text())["spec"]["versions"]
    return version["schema"]["openAPIV3Schema"]["properties"]["spec"]


def test_every_field_of_the_spec_is_classified():
    assert FIELDS.keys() == paths_in_the_model(), (
        "add a new field to FIELDS in this file: say whether it applies or is rejected beside a "
        'podTemplate, and mark it as GUARDED. See "Add a field" in CONTRIBUTING.md'
    )


@pytest.mark.parametrize("path", paths_of(APPLIES, REJECTED, REJECTED_IF_NEW))
def test_field_changes_the_pod_of_a_sandbox_with_an_image(path):
    assert has_effect(path, an_image()), f"put {path} into the Pod, in kube/podbuilding/building.py"


@pytest.mark.parametrize("path", paths_of(APPLIES))
def test_field_that_applies_changes_the_pod_of_a_template(path):
    assert has_effect(path, a_template()), (
        f"{path} is silently ignored beside a podTemplate: apply it in base_pod_spec of "
        "kube/podbuilding/building.py, or reject it and mark it as REJECTED"
    )


@pytest.mark.parametrize("path", paths_of(APPLIES_TO_SANDBOX))
def test_field_that_applies_to_the_sandbox_leaves_the_pod_alone(path):
    spec = an_image() | {"network": "Hosts"}  # A list of hosts needs that network.

    assert not has_effect(path, spec), f"{path} changes the Pod, so choose another class for it in FIELDS"


@pytest.mark.parametrize("path", paths_of(REJECTED))
def test_rejected_field_is_rejected_by_the_operator_and_by_the_api_server(path):
    name = path.rpartition(".")[2]
    try:
        a_sandbox(with_field(a_template(), path))
    except ValidationError as error:
        messages = [each["msg"] for each in error.errors()]
    else:
        messages = []
    is_in_crd = f"has(self.{path})" in str(spec_schema()["x-kubernetes-validations"])
    is_in_policy = f'"spec.{path}: ' in (ROOT / POLICY).read_text()

    assert name in str(messages), f"reject {path} beside a podTemplate in SandboxSpec, with a message that names it"
    assert is_in_crd or is_in_policy, f"reject {path} beside a podTemplate in {POLICY}, like spec.runAs"


@pytest.mark.parametrize("path", paths_of(REJECTED_IF_NEW))
def test_stored_sandbox_with_a_field_that_is_now_rejected_keeps_its_pod(path):
    assert not has_effect(path, a_template()), f"{path} has an effect beside a podTemplate, so mark it as APPLIES"


def test_only_released_fields_are_original():
    released = recorded()
    unreleased = [path for path in paths_of(ORIGINAL) if f"crd Sandbox v1alpha1.spec.{path}" not in released]

    assert not unreleased, "an older operator would silently ignore these, so mark them as GUARDED"


def test_guarded_fields_are_those_with_an_annotation():
    guarded = {f"spec.{path}" for path in paths_of(GUARDED)}

    assert guarded == {field.path for field in NEW_FIELDS}, "add a NewField to NEW_FIELDS in kube/newfields.py"


@pytest.mark.parametrize("path", paths_of(GUARDED))
def test_guarded_field_leaves_the_digest_of_an_older_sandbox_unchanged(path):
    name = path.rpartition(".")[2]
    digested = a_sandbox(an_image()).spec.model_dump_json(by_alias=True)

    assert f'"{name}"' not in digested, f"annotate {path} with _ADDED_LATER in kube/resources/sandbox.py"


@pytest.mark.parametrize("field", NEW_FIELDS, ids=lambda field: field.path)
def test_manual_names_the_annotation_of_each_guarded_field(field):
    word = field.annotation.removeprefix("sandberth.dev/requires-").removesuffix("-field")

    assert f"`{word}`" in (ROOT / "docs/upgrade.md").read_text(), f'list `{word}` under "Guard new fields" there'


def test_python_client_has_an_argument_for_every_field():
    arguments = set(map(to_camel, SandboxFields.__annotations__))
    fields = {path.rpartition(".")[2] for path in FIELDS} - {"suspended"}  # That one has methods instead.

    assert fields <= arguments, "add it to SandboxFields and _SPEC_FIELDS in client/fields.py"
