"""Node authentication: the cluster's certificates, and TLS 1.3 over TCP."""
