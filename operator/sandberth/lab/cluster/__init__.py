"""Starts and manages test clusters on this machine, with simulated nodes (local) or real kubelets (kind)."""
