"""The read-only web dashboard. It is off unless `--dashboard-port` is given."""
