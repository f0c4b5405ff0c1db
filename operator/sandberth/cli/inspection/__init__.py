"""`top`, `explain` and `what-if`, which show how the operator sees the cluster."""
