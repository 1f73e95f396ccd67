"""Buckets: their records, their fences and their deletion."""
