"""The `sandberth bench` command, which creates Sandboxes or Pods in any cluster and measures how they start."""
