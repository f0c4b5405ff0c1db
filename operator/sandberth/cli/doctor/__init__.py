"""`sandberth doctor` and its checks."""
