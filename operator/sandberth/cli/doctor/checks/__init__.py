"""Finds problems in an installation. The cluster is read once, and the checks do no I/O."""
