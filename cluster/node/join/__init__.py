"""Lets nodes into a cluster: join tokens, the messages of both sides, and the first layout."""
