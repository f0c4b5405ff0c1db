"""Provides work queues, backoff and concurrency limits."""
