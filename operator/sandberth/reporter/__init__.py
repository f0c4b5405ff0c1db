"""Reporters write each node's allocations and usage to its NodeCapacity."""
