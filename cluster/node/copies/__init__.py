"""Detects copies of nodes: a clone beside its original, moved drives, and a node from before a growth."""
