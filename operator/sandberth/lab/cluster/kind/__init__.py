"""The kind cluster: real kubelets in containers of this machine's Docker."""
