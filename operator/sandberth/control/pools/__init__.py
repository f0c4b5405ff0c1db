"""Keeps the Pods of SandboxPools ready. `sandboxes/claims.py` hands them to Sandboxes."""
