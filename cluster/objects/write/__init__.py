"""The write path: receives object data, erasure-codes it, and stores its shards."""
