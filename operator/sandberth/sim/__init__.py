"""Runs the production core in virtual time, with the same result on any machine."""
