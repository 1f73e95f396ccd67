"""The storage engine of one drive: its index, the rows in that index, and its shard files."""
