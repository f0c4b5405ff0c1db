"""Keeps the Pods of SandboxPools ready. `sandboxes/placing/claims.py` hands them to Sandboxes."""
