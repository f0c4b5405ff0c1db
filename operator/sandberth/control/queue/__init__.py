"""Provides work queues and concurrency limits."""
