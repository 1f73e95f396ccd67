"""Starts a node or a cluster on this machine, for `make start`, `make cluster` and `storectl chaos`."""
