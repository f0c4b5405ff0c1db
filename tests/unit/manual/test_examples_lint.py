"""Tests that every example passes the schemas that linters such as kubeconform derive from the CRDs.

Their converters close each object that lists properties, even if the API server keeps its unknown fields. Terraform
reads a CRD in the same way.
"""

import pytest
import yaml

from sandberth.kube.names import API_VERSION
from tests.support.examples import FILES, PAGES, ROOT, name_of, objects_in

TYPES = {
    "object": [dict],
    "array": [list],
    "string": [str],
    "integer": [int],
    "number": [int, float],
    "boolean": [bool],
}
EXAMPLES = [
    pytest.param(each, id=f"{path.relative_to(ROOT)}:{name_of(each)}")
    for path in [*PAGES, *FILES]
    for each in objects_in(path)
    if each.get("apiVersion") == API_VERSION
]


def closed(schema):
    """Return a copy of a schema in which an object that lists properties allows no others."""
    if not isinstance(schema, dict):
        return schema
    converted = {key: closed(value) for key, value in schema.items()}
    if "properties" in schema:
        converted.setdefault("additionalProperties", False)
    return converted


def violations(value, schema, path=""):
    """Yield each unknown, missing or mistyped field. Limits and patterns are left to the tests on an API server."""
    if "type" in schema and type(value) not in TYPES[schema["type"]]:
        yield f"{path}: not of type {schema['type']}"
    elif isinstance(value, list):
        for index, item in enumerate(value):
            yield from violations(item, schema.get("items", {}), f"{path}[{index}]")
    elif isinstance(value, dict):
        yield from (f"{path}.{key}: missing" for key in schema.get("required", ()) if key not in value)
        for key, member in value.items():
            member_schema = schema.get("properties", {}).get(key, schema.get("additionalProperties", {}))
            if member_schema is False:
                yield f"{path}.{key}: unknown"
            else:
                yield from violations(member, member_schema, f"{path}.{key}")


@pytest.fixture(scope="module")
def schemas():
    crds = [yaml.safe_load(path.read_text())["spec"] for path in ROOT.glob("crds/*.sandberth.dev.yaml")]
    return {crd["names"]["kind"]: closed(crd["versions"][0]["schema"]["openAPIV3Schema"]) for crd in crds}


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_is_valid_under_the_closed_schema_of_its_crd(schemas, example):
    assert list(violations(example, schemas[example["kind"]])) == []


def test_closed_schema_of_a_pool_accepts_any_field_of_a_pod_but_no_misspelt_field_of_its_own(schemas):
    pod = {"containers": [{"name": "main", "image": "busybox"}], "volumes": [{"name": "work", "emptyDir": {}}]}
    pool = {"spec": {"redy": 1, "template": {"spec": {"podTemplate": {"spec": pod}}}}}

    assert list(violations(pool, schemas["SandboxPool"])) == [".spec.redy: unknown"]


@pytest.mark.parametrize("example", EXAMPLES)
def test_example_stays_valid_with_a_namespace_labels_and_annotations(schemas, example):
    metadata = {"name": "a", "namespace": "team", "labels": {"a": "b"}, "annotations": {"a": "b"}}

    assert list(violations(example | {"metadata": metadata}, schemas[example["kind"]])) == []
