"""Access to the drives of other nodes: the RPC messages, their client and their server."""
