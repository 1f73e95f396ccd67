"""Serves the public objects of buckets as static websites."""
