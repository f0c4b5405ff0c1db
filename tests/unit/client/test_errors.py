"""Tests how rejections by the API server are turned into one error message for each field."""

import pytest

from sandberth.client.errors import Forbidden
from sandberth.client.rejections import denial_of, fields_of
from sandberth.kube.api.errors import ApiError

POLICY = "ValidatingAdmissionPolicy 'sandboxes.sandberth.dev' with binding 'sandboxes.sandberth.dev' denied request: "


def invalid(message: str, *causes: tuple[str, str]) -> ApiError:
    listed = [{"reason": "FieldValueInvalid", "field": field, "message": text} for field, text in causes]
    return ApiError(422, "Invalid", message, details={"causes": listed})


def test_client_groups_the_api_servers_validation_errors_by_field_and_drops_duplicates() -> None:
    error = invalid(
        "all of it",
        ("spec.resources.cpu", 'Invalid value: "lots": cpu must be a quantity'),
        ("spec.resources.cpu", 'Invalid value: "lots": cpu must be a quantity'),
        ("spec.resources.cpu", "Too long"),
        ("spec.resources.memory", 'Invalid value: "": memory must be a quantity'),
        ("spec", "Invalid value: exactly one of image and podTemplate must be set"),
        ("<nil>", "some rules were not checked"),
    )

    assert fields_of(error) == {
        "spec.resources.cpu": 'Invalid value: "lots": cpu must be a quantity, Too long',
        "spec.resources.memory": "memory must be a quantity",
        "spec": "exactly one of image and podTemplate must be set",
    }


@pytest.mark.parametrize(
    ("text", "fields"),
    [
        (f"x is forbidden: {POLICY}metadata.labels: keys belong", {"metadata.labels": "keys belong"}),
        (f"{POLICY}spec.podTemplate.spec.hostPID: not allowed", {"spec.podTemplate.spec.hostPID": "not allowed"}),
        ('admission webhook "w.example.com" denied the request: no: not today', {"": "no: not today"}),
    ],
)
def test_admission_denial_message_omits_the_policy_or_webhook_prefix(text: str, fields: dict[str, str]) -> None:
    assert fields_of(ApiError(403, "Forbidden", text)) == fields


def test_rbac_error_is_not_treated_as_an_admission_denial() -> None:
    assert denial_of(ApiError(403, "Forbidden", 'User "u" cannot create resource "sandboxes"')) is None


def test_api_error_that_names_no_invalid_field_keeps_its_message() -> None:
    error = ApiError(400, "BadRequest", 'strict decoding error: unknown field "spec.imagee"')

    assert fields_of(error) == {"": 'strict decoding error: unknown field "spec.imagee"'}


@pytest.mark.parametrize(
    ("message", "advice"),
    [
        ('User "eve" cannot create resource "sandboxes" in API group "sandberth.dev"', "Is that the right namespace?"),
        ("status unknown for quota: agents", "Kubernetes has yet to count this quota"),
    ],
)
def test_forbidden_adds_advice_for_a_missing_role_or_an_uncounted_quota(message, advice):
    assert advice in str(Forbidden(ApiError(403, "Forbidden", message), "create", "sandboxes", "team"))


def test_forbidden_adds_no_advice_for_a_full_quota():
    full = ApiError(403, "Forbidden", "exceeded quota: agents")

    assert str(Forbidden(full, "create", "sandboxes", "team")).endswith(full.message)
