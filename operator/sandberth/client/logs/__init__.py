"""Reads and follows a Sandbox's log."""
