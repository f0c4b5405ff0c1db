"""Counts what each node holds between two reports. Start with `optimistic.py`, and then read `ledger.py`."""
