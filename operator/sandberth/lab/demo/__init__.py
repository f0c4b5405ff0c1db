"""The `sandberth demo` command, which compares three accounting modes in a burst on a real API server."""
