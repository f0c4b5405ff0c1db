"""Reads the conditions of a Sandbox in a test."""

from tests.unit.fake_api import Harness


def placed_reason(harness: Harness, name: str = "box") -> str | None:
    conditions = {condition["type"]: condition for condition in harness.status(name).get("conditions", ())}
    reason: str | None = conditions.get("Placed", {}).get("reason")
    return reason
