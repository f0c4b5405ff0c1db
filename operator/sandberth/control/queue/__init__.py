"""Work queues and concurrency limits."""
