"""The shard files of a local drive: writes, reads and verifies them."""
