"""Builds the Pods of Sandboxes and pools."""
