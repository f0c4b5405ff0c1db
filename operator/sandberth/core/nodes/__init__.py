"""What accounting and placement both know about a node: its facts, reports, images and health."""
