"""Reads the conditions of an object as the API server sent it, without loading any model."""

from collections.abc import Mapping
from typing import Any


def condition_of(body: Mapping[str, Any], kind: str) -> Mapping[str, Any]:
    conditions: list[Mapping[str, Any]] = (body.get("status") or {}).get("conditions") or []
    return next((item for item in conditions if item.get("type") == kind), {})
