"""Anti-entropy: brings the rows of all drives of a set to the same state."""
