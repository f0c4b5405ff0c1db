"""Computes the number of API requests per benchmark object from the metric `apiserver_request_total`.

The metric does not identify clients. The benchmark's own requests are subtracted, but those of kubelets are not.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Any

WRITES = frozenset({"POST", "PUT", "PATCH", "APPLY", "DELETE", "DELETECOLLECTION"})

Requests = Counter[tuple[str, str]]  # Maps (verb, resource or resource/subresource) to a request count.

# The `writes` total omits these resources, because how often they are written depends on the nodes
# and not on the benchmarked objects.
_OF_NODES = frozenset({"leases", "nodes", "nodes/status", "nodecapacities", "nodecapacities/status"})
_OF_CLAIMS = frozenset({"sandboxes", "sandboxes/status", "pods"})
_PREFIX = "apiserver_request_total{"
_LABEL = re.compile(r'(\w+)="((?:[^"\\]|\\.)*)"')


def request_counts(exposition: str) -> Requests:
    """Return the request counts in a Prometheus scrape by verb and resource, summed over codes and scopes."""
    counts: Requests = Counter()
    for line in exposition.splitlines():
        if not line.startswith(_PREFIX):
            continue
        labels, _, value = line.rpartition("}")
        found = dict(_LABEL.findall(labels))
        resource = found.get("resource", "")
        if found.get("subresource") and resource:
            resource += f"/{found['subresource']}"
        counts[found.get("verb", ""), resource] += round(float(value.split()[0]))
    return counts


def gauge(exposition: str, name: str) -> float | None:
    """Return the value of an unlabelled metric in a Prometheus scrape, or None if the metric is missing."""
    prefix = f"{name} "
    line = next((line for line in exposition.splitlines() if line.startswith(prefix)), None)
    return None if line is None else float(line.removeprefix(prefix).split()[0])


def per_object(before: Requests, after: Requests, own: Mapping[tuple[str, str], int], objects: int) -> dict[str, Any]:
    """Return the API requests per object between two scrapes, excluding those that the benchmark sent.

    `writes` sums the mutating requests except periodic node updates. `by` lists every verb and resource.
    """
    difference = Counter(after)
    difference.subtract(before)
    difference.subtract(own)
    each = {key: number / max(1, objects) for key, number in difference.items() if number > 0}
    writes = sum(number for (verb, resource), number in each.items() if verb in WRITES and resource not in _OF_NODES)
    ordered = sorted(each.items(), key=lambda item: -item[1])
    return {
        "writes": writes,
        "by": {f"{verb} {resource}".rstrip(): round(number, 3) for (verb, resource), number in ordered},
    }


def claim_writes(before: Requests, after: Requests) -> int:
    """Return the number of update requests for Sandboxes and Pods between two scrapes, including failed ones.

    Refilling a pool is not counted, because it only creates Pods and writes the status of Pods and pools.
    """
    return sum(
        number
        for (verb, resource), number in (after - before).items()
        if verb in {"PUT", "PATCH", "APPLY"} and resource in _OF_CLAIMS
    )
