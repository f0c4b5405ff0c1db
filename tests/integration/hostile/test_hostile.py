"""Tests that no Sandbox that the API server accepts can stop the operator from handling other Sandboxes."""

import json
from typing import Any

import pytest

from tests.integration.support.applying import Kubectl, a_template_spec, an_image_spec
from tests.integration.support.harness import Objects, OperatorProgram, wait_for

pytestmark = pytest.mark.integration


def _sandbox(namespace: str, name: str, spec: dict[str, Any]) -> dict[str, Any]:
    return {
        "apiVersion": "sandberth.dev/v1alpha1",
        "kind": "Sandbox",
        "metadata": {"name": name, "namespace": namespace},
        "spec": spec,
    }


def _create_deep(kubectl: Kubectl, namespace: str, name: str, levels: int) -> None:
    """Create a Sandbox with a deeply nested template, as raw JSON because client libraries cannot handle it."""
    body = json.dumps(_sandbox(namespace, name, a_template_spec(x="HERE")))
    nested = '{"a":' * levels + "1" + "}" * levels
    path = f"/apis/sandberth.dev/v1alpha1/namespaces/{namespace}/sandboxes"
    kubectl("create", "--raw", path, "-f", "-", input=body.replace('"HERE"', nested))


def _placed_reason(objects: Objects, namespace: str, name: str) -> str | None:
    status = (objects.get("Sandbox", name, namespace) or {}).get("status") or {}
    return next((item["reason"] for item in status.get("conditions", ()) if item["type"] == "Placed"), None)


def _runs(objects: Objects, namespace: str, name: str) -> bool:
    objects.create(_sandbox(namespace, name, an_image_spec()))
    wait_for(lambda: ((objects.get("Sandbox", name, namespace) or {}).get("status") or {}).get("phase") == "Running")
    return True


@pytest.mark.parametrize("levels", [300, 1500])
def test_deeply_nested_template_does_not_block_other_sandboxes_even_after_a_restart(
    operator: OperatorProgram, objects: Objects, namespace: str, kubectl: Kubectl, levels: int
) -> None:
    _create_deep(kubectl, namespace, "abyss", levels)

    try:
        assert _runs(objects, namespace, "good")
        if levels < 900:  # The official Kubernetes client cannot parse a Sandbox that is nested 1500 levels deep.
            wait_for(lambda: _placed_reason(objects, namespace, "abyss") == "InvalidPod")
        operator.kill()
        operator.restart()
        assert _runs(objects, namespace, "better")
        assert operator.probe("livez") == 200
    finally:
        kubectl("-n", namespace, "delete", "sandboxes.sandberth.dev", "abyss", check=False)
