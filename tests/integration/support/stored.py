"""Stores objects that violate the current schema, as objects from an earlier version of a CRD can."""

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

from sandberth.kube import names
from tests.integration.support.applying import Kubectl
from tests.integration.support.harness import wait_for

_OPEN = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
_DEFINITIONS = {
    names.SANDBOX_KIND: f"{names.SANDBOXES}.{names.GROUP}",
    names.NODECAPACITY_KIND: f"{names.NODECAPACITIES}.{names.GROUP}",
}


@contextmanager
def schema_disabled(kubectl: Kubectl, kind: str) -> Iterator[None]:
    """Temporarily disable schema validation for a kind. Objects stored in the meantime remain afterwards."""
    name = _DEFINITIONS[kind]

    def put(schema: dict[str, Any]) -> None:
        # Use a patch, because `kubectl replace` would corrupt the last-applied configuration.
        change = [{"op": "replace", "path": "/spec/versions/0/schema/openAPIV3Schema", "value": schema}]
        kubectl("patch", "crd", name, "--type=json", "--patch-file=/dev/stdin", input=json.dumps(change))

    def accepts_invalid_object() -> bool:
        nonsense = {
            "apiVersion": names.API_VERSION,
            "kind": kind,
            "metadata": {"name": "nonsense", "namespace": "default"},
            "spec": {"podTemplate": {"spec": {}}, "maxStarting": "nonsense"},
        }
        return not kubectl("create", "--dry-run=server", "-f", "-", input=json.dumps(nonsense), check=False).returncode

    definition = json.loads(kubectl("get", "crd", name, "-o", "json").stdout)
    strict = definition["spec"]["versions"][0]["schema"]["openAPIV3Schema"]
    put(_OPEN)
    try:
        wait_for(accepts_invalid_object, what=f"the API server accepts any {kind}")
        yield
    finally:
        put(strict)
        wait_for(lambda: not accepts_invalid_object(), what=f"the schema of {kind} is back")
