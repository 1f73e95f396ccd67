"""Authenticates nodes: the cluster's certificates, and TLS 1.3 over TCP."""
