"""Connects Sandboxes to this process's input, output and terminal, for `sandberth run` and its companions."""
