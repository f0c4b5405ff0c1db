"""Tests `activeDeadlineSeconds` with `image`."""

from sandberth.control.scheduling.quota import quota_demand
from tests.unit.sandbox_specs import a_sandbox, an_image


def demand(**fields):
    return quota_demand(a_sandbox(an_image(**fields)).spec)


def test_sandboxes_with_a_time_limit_wait_apart_from_others_because_quotas_have_a_scope_for_them():
    assert demand(activeDeadlineSeconds=60) == demand(activeDeadlineSeconds=120) != demand()
