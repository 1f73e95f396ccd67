"""The index of a drive: its SQLite tables, its row cache, and the batching of writes and reads."""
