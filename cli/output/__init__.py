"""Formats the answers of a node for people. Scripts get the same data as JSON."""
