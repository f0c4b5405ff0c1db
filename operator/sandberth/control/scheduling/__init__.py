"""The only path to a node: choose it, reserve capacity, and carry out the decision."""
