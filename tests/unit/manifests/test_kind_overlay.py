"""Tests the manifests that `make kind` applies, as far as that is possible without a cluster."""

from pathlib import Path
from typing import Any

import yaml

from sandberth.kube import names
from sandberth.kube.resources.sandbox import Sandbox
from sandberth.lab.cluster.kind.image import DEFAULT_TAG

ROOT = Path(__file__).parents[3]


def documents(path: str) -> list[dict[str, Any]]:
    return [document for document in yaml.safe_load_all((ROOT / path).read_text()) if document]


def test_base_kustomization_uses_the_image_tag_that_the_build_produces() -> None:
    (base,) = documents("manifests/base/kustomization.yaml")

    assert [f"{image['name']}:{image['newTag']}" for image in base["images"]] == [DEFAULT_TAG]


def test_example_manifests_for_kind_clusters_are_sandboxes_that_use_the_locally_built_image() -> None:
    samples = documents("manifests/examples/kind/samples.yaml")

    assert len({Sandbox.from_object(sample).name for sample in samples}) == 6
    assert {sample["spec"]["image"] for sample in samples} == {DEFAULT_TAG}
    assert {sample["apiVersion"] for sample in samples} == {names.API_VERSION}
