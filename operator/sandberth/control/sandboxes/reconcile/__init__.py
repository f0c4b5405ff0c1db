"""Provides what every step of a reconcile needs: its inputs, notes, stages and result. Start with `stages.py`."""
