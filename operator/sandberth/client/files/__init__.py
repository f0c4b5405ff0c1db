"""Reads, writes and copies a Sandbox's files."""
