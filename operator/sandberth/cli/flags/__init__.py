"""`sandberth flags`."""
