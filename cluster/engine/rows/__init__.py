"""A drive's registers and shards as rows of its index. The same code runs on SQLite and in the simulator."""
