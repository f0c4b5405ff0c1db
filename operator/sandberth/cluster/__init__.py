"""Local and kind clusters: a real control plane on this machine."""
