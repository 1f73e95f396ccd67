"""The transport between nodes: authenticated connections, multiplexed streams and RPCs."""
