"""Bootstrapping and joining a cluster: join tokens, the join protocol, and the first layout."""
