"""The page: what the operator knows, for people to look at. Read-only; off unless `--dashboard-port` is given."""
