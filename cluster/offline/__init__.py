"""Reads the drives of a stopped store, without a quorum and without writing to them.

`drives` opens the directories, and `store` lists and reads their objects. For that, `registers` merges the rows of all
indexes, and `shards` decodes the data. An `index` is read without SQLite, from its raw `pages` and `trees`, so that
damage costs only the rows that it has destroyed. `fork` is the one module that writes: it gives copies a new identity.
"""
