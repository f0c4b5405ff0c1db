"""Writes node reports directly, as the administrator, in place of a reporter."""

from typing import Any

from sandberth.kube import names
from tests.integration.support.harness import Objects, OperatorProgram, wait_for
from tests.integration.support.node_group import NodeGroup


class ManualReporter:
    """Writes node reports, and waits until the operator has accepted or discarded each one."""

    def __init__(self, node_group: NodeGroup, objects: Objects, operator: OperatorProgram) -> None:
        self._node_group = node_group
        self._objects = objects
        self._operator = operator

    def report_count(self, outcome: str) -> float:
        prefix = f'sandberth_reports_total{{outcome="{outcome}"}} '
        lines = self._operator.metrics().splitlines()
        return next((float(line.removeprefix(prefix)) for line in lines if line.startswith(prefix)), 0)

    def report(self, node: str, epoch: int, sequence: int, cpu: str, outcome: str = "taken", **fields: Any) -> None:
        """Write a node report with `cpu` allocated, and wait until the operator's metrics count it under `outcome`."""
        before = self.report_count(outcome)
        self.write(node, epoch, sequence, cpu, **fields)
        wait_for(lambda: self.report_count(outcome) > before, what=f"report {epoch}.{sequence} is {outcome}")

    def write(self, node: str, epoch: int, sequence: int, cpu: str, **fields: Any) -> None:
        """Write a report without waiting for the operator to process it."""
        report = {
            "epoch": epoch,
            "sequence": sequence,
            "intervalSeconds": 20,
            "reportedAt": "2026-01-01T00:00:00Z",
            "nodeUID": self._node_group.node(node)["metadata"]["uid"],
            "allocated": {"cpu": cpu, "memory": "1Gi"},
            **fields,
        }
        self._objects.patch(names.NODECAPACITY_KIND, node, {"status": {"report": report}}, status=True)
