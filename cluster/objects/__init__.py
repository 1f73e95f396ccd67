"""The object store: buckets, objects, uploads and listings, on top of registers and shards.

Each key has a register, which is a small record that the drives of the key's partition agree on (cluster.metadata). The
record lists the versions of the key. The data of a version, its body, either travels with the record, or is
erasure-coded into shards for the same drives. Shards never change, and are invisible until a record refers to them. A
write therefore stores its shards first and then commits the record, and a read finds the record first and then reads
the shards. The docstrings of `write` and `read` follow a PUT and a GET step by step.

The S3 layer imports only `model`, whose protocol `Objects` documents every operation. `store.ObjectStore` implements it
by calling plain functions, which get all shared state in a `context.StoreContext`.

The operations are in these modules:

- `write` stores, deletes and changes versions, and `read` finds and streams them.
- `multipart` stores each part like a PUT, in a register of its own, and completes an upload with one commit.
- `listing` turns scans of the registers into pages of keys or versions.
- `buckets` keeps the records of buckets, and `quotas` enforces their limits.
- `spill` holds the old versions of a key that has very many, and `sharing` the bodies that several versions use.

The requests of one process share this state, none of which is stored:

- Memory: `buffers` is the pool for all object data, and `admission` decides when an upload may take from it.
- Drives that writes avoid: `full_drives`, `stop_notices`, and the `laggards` that `write_monitor` finds.
- Reads: `hedging` decides when to ask a further drive, and `slow_downloads` tells drives that a body is still in use.
- Caches: `record_cache` holds records for as long as `write_counts` proves them current, and `part_index` finds the
  parts of large objects.

Data can also be outside the drives. `tier_storage`, `tier_format` and `tier_health` concern copies on a remote tier,
and `import_source` is the interface to a store that is being imported in place.
"""
