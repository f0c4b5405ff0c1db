"""Chooses a node, reserves its capacity and creates the Pod. No other code puts a Pod on a node."""
