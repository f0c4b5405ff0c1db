"""Counts what each node holds and uses between two reports. Start with `ledger.py`."""
