"""Garbage collection: finds the data and the bucket fences that no record needs any more."""
