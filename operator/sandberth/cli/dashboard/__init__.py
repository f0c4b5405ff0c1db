"""`sandberth dashboard` and its port forwarding."""
