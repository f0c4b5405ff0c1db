"""The commands that run, list, reach and delete Sandboxes."""
