"""The local copy of the cluster, and the watches that keep it current."""
