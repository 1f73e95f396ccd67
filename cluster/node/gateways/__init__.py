"""Gateways: the stateless processes that serve the clients of a node, and what ties them to its storage process."""
