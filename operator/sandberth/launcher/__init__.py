"""The static program that waits in a warm Pod with `start: OnClaim`. `kube/podbuilding/launcher.py` describes its input."""
