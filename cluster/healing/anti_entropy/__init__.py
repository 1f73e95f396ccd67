"""Anti-entropy: brings the rows of all drives of a partition to the same state."""
