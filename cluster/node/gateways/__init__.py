"""Gateways, the stateless processes that serve a node's S3 clients, and their link to the storage process."""
