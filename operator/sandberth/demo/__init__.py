"""The article's benchmark on a real API server, in three accounting modes."""
