"""Runs the operator's code on the live cluster state, without writing."""
