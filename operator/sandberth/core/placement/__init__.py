"""Chooses a node for a Sandbox. Start with `bestofk.py`."""
