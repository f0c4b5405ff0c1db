"""Follows a Sandbox's Pod from its start to its end, and replaces or deletes it. Start with `pods.py`."""
