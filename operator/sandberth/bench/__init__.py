"""Generates load on any cluster and measures the result."""
