"""Provides the `ledger` fixture, which has two empty nodes."""

import pytest

from sandberth.core.accounting.ledger import Ledger
from tests.unit.core.accounting.helpers import NODE, OTHER


@pytest.fixture
def ledger() -> Ledger:
    ledger = Ledger()
    ledger.node_appeared(NODE, "node-a")
    ledger.node_appeared(OTHER, "node-b")
    return ledger
