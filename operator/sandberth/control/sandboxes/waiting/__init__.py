"""Keeps the Sandboxes that wait for a node or for quota in order, and retries them."""
