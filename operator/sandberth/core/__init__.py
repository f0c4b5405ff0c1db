"""This package places Sandboxes and accounts for capacity. It does no I/O, and takes time and randomness as input."""
