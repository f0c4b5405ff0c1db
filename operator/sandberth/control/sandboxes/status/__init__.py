"""Builds and writes a Sandbox's status and Events."""
