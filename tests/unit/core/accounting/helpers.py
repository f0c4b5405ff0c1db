"""Provides two nodes, one size and a few shortcuts for the tests of the ledger."""

from sandberth.core.accounting.ledger import Ledger
from sandberth.core.accounting.modes import AccountingMode
from sandberth.core.resources import Resources
from tests.long.prove.sums import verify_sums
from tests.support.builders import NOW_S, a_report, a_size, some_requests

NODE = "uid-of-node-a"
OTHER = "uid-of-node-b"
X = "sandbox.1"
SIZE = a_size()


def reserve(ledger: Ledger, attempt_id: str = X, node_uid: str = NODE, size: Resources = SIZE) -> None:
    ledger.reserve(attempt_id, node_uid, size, some_requests(size))


def held(ledger: Ledger, node_uid: str = NODE) -> Resources:
    verify_sums(ledger)
    return ledger.account(node_uid).held


def reconciled(ledger: Ledger, node_uid: str = NODE) -> Resources:
    verify_sums(ledger)
    return ledger.account(node_uid).reconciled


def optimistic(ledger: Ledger, node_uid: str = NODE) -> Resources:
    """Return the node's load in the optimistic accounting mode, which needs a report to differ from other modes."""
    return ledger.account(node_uid).accounted(AccountingMode.OPTIMISTIC, NOW_S)


def report(ledger: Ledger, sequence: int = 1, *listed: str, node_uid: str = NODE, complete: bool = True) -> None:
    """Give the ledger a node report that lists the given attempt IDs, each with the size `SIZE`."""
    total = Resources(len(listed) * SIZE.cpu_millicores, len(listed) * SIZE.memory_bytes)
    sandboxes = dict.fromkeys(listed, SIZE)
    assert ledger.accept_report(
        a_report(node_uid, sequence, allocated=total, sandboxes=sandboxes, complete=complete), NOW_S
    )
