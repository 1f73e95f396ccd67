"""Authentication for all interfaces of a node: access keys, passwords, sessions and OpenID Connect."""
