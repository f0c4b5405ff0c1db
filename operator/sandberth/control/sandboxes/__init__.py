"""Controller for Sandboxes."""
