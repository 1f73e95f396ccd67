"""Cluster membership: peer addresses, failure detection and gossip."""
