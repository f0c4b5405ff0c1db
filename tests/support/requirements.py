"""Handles tests that need something which not every machine has."""

import os

import pytest


def require(is_there, reason):
    """Fail in CI if something is missing, and skip the test elsewhere."""
    if not is_there:
        (pytest.fail if os.environ.get("CI") else pytest.skip)(reason)
