"""Finds the Nodes whose NodeCapacity does not have a report yet."""

from sandberth.kube import names
from sandberth.lab.cluster.api import ClusterApi


def unreported_nodes(api: ClusterApi) -> list[str]:
    """Return the Nodes whose NodeCapacity lacks a report for the current Node UID or the operator's status."""
    nodes = api.get("/api/v1/nodes")["items"]
    found = api.get(f"/apis/{names.API_VERSION}/{names.NODECAPACITIES}")["items"]
    statuses = [each.get("status", {}) for each in found]
    shown = {status.get("report", {}).get("nodeUID") for status in statuses if "view" in status}
    return [node["metadata"]["name"] for node in nodes if node["metadata"]["uid"] not in shown]
