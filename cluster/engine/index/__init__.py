"""The index of a drive: its SQL tables, its row cache, and the batching of writes and reads.

`schema` defines the tables, and `rows` the types that go in and out of them. `sqlite` opens the database.

A write is added to the open `Batch` of `group_commit`, which hands one batch at a time to the writer in `threads`.
`writes` turns the batch into one SQL statement, whose triggers keep the `totals`. A read that misses the `row_cache` is
queued in `group_read`, and runs one of the queries in `reads/` on a reader thread.

`check`, `key_order` and `whole_tables` detect damage, and `losses` records which keys it has cost. The recovery is in
`cluster.engine.local.index_damage`.
"""
