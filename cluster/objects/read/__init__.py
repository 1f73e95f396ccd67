"""The read path: finds a version, reads its shards, and verifies every byte."""
