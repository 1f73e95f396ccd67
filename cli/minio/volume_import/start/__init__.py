"""What an import does before the node serves clients."""
