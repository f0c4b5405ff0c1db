"""The operator: controllers, and the cache, queues and leader election that they share."""
