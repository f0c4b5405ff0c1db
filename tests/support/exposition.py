"""Parses a metrics scrape for tests, with Prometheus' own parser."""

import re

from prometheus_client.parser import text_string_to_metric_families

_METRIC = re.compile(r"\b(?:sandberth|process)_[a-z0-9_]+")
_HISTOGRAM = ("_bucket", "_sum", "_count")


def labels_by_metric(text: str) -> dict[str, set[str]]:
    """Return each metric's label names. Counter names end in `_total`, and the bucket label is left out."""
    return {
        family.name + ("_total" if family.type == "counter" else ""): {
            label for sample in family.samples for label in sample.labels
        }
        - {"le"}
        for family in text_string_to_metric_families(text)
    }


def value_of(text: str, name: str, **labels: str) -> float | None:
    """Return the value of the metric sample with the given name and labels, or None if there is no such sample."""
    for family in text_string_to_metric_families(text):
        for sample in family.samples:
            if sample.name == name and sample.labels == labels:
                return sample.value
    return None


def metrics_in(expression: str) -> set[str]:
    """Return the metric names that a PromQL expression uses. Histogram names are returned without their suffix."""
    found = set()
    for name in _METRIC.findall(expression):
        suffix = next((suffix for suffix in _HISTOGRAM if name.endswith(suffix)), "")
        found.add(name.removesuffix(suffix))
    return found
