"""Connects a program in a Sandbox to the local stdin, stdout and terminal, for `sandberth run` and `exec`."""
