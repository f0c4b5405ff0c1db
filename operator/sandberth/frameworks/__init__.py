"""Adapters for agent frameworks, each with an extra of its own."""
