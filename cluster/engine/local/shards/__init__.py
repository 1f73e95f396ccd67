"""Writing, reading and verifying the shard files of a local drive."""
