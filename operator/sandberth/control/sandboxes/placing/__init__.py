"""Gives a Sandbox that needs a Pod a warm one or a node, or lets it wait. Start with `decision.py`."""
