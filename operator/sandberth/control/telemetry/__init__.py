"""Metrics, Events, probes, logs, and the counted requests to the API server."""
