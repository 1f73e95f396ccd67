"""A kind of drive that keeps its index and its shards in a PostgreSQL schema (ADR 51).

`kind` opens a `drive`. Its `storage` holds the one connection that owns the `schema` and commits batches, which
`dialect` translates from SQLite's SQL. Reads of the `index`, and the `blocks` of shards, use a pool of `connections`.
"""
