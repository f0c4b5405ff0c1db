"""The static program that waits in a warm Pod with `start: OnClaim`; see `kube/podbuilding/launcher.py`."""
