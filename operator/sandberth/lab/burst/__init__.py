"""Creates a burst of objects, follows them until they run, and deletes them. Start with `burst.py`."""
