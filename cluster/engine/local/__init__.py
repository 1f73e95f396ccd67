"""A drive in a local directory: its index, its shard files, and the threads that access them."""
