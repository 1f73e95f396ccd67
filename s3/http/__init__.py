"""The HTTP/1.1 server: connections, TLS, reverse proxies, health checks, and the limits that protect a node."""
