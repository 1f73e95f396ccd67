"""Opens the drives of a node, and returns them to service after a fault."""
