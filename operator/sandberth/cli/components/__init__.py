"""The commands that run in the cluster: the operator, the reporter and the extender."""
