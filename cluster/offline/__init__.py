"""Reads the drives of a stopped store, without a quorum and without writing to them."""
