"""Controller for NodeCapacities: one for each Node, with its status."""
