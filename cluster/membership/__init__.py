"""Knows which nodes are members, where they are, and whether they answer."""
