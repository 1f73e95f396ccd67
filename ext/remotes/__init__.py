"""Remotes: other S3 servers, which administrators name so that replication and tiering can use them."""
