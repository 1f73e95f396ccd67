"""Reed-Solomon erasure coding of object data, and the format of the resulting shards."""
