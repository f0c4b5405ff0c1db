"""Finds the nodes that Sandberth has not reported yet."""

from sandberth.cluster.api import ClusterApi
from sandberth.kube import names


def unreported_nodes(api: ClusterApi) -> list[str]:
    """Return the Nodes without an operator status or a report. Reports of a replaced Node do not count."""
    nodes = api.get("/api/v1/nodes")["items"]
    found = api.get(f"/apis/{names.API_VERSION}/{names.NODECAPACITIES}")["items"]
    statuses = [each.get("status", {}) for each in found]
    shown = {status.get("report", {}).get("nodeUID") for status in statuses if "view" in status}
    return [node["metadata"]["name"] for node in nodes if node["metadata"]["uid"] not in shown]
