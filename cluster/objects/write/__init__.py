"""The write path: receives object data, erasure-codes it, and stores its shards.

A PUT, or the upload of a part, begins in `put.put_body`:

1. It reads the first bytes. An object of at most INLINE_LIMIT bytes normally travels with its record, and goes straight
   to step 6. Any other body, and a part of any size, goes to `sharded_put.store_shards`.
2. `target_choice` decides which positions of the key's partition get a shard, and how many of the shards are data. If
   drives are missing or full, the body gets fewer data shards, so that it still has parity.
3. `intake` receives the body in chunks. While one arrives, `sharded_put` hashes the previous one, and encodes each of
   its stripes into one block for each position.
4. `staging` passes the blocks to the drives, through one `shard_queue` each, and drops drives that fail or lag. If too
   few take the first stripes, which are still in memory, the PUT returns to step 2.
5. After the last byte, the S3 layer verifies its checksums, and the drives make the shards durable. Meanwhile the first
   round of the commit (PREPARE) is already on its way. If the layout has changed, `moved_shards` makes sure that enough
   shards are on the drives that now hold their positions. If the shards are too few for a commit but still readable,
   `sharded_put` reads the body back from them, and returns to step 2.
6. `commit` adds the version to the key's register with one compare-and-set, which also checks the preconditions. This
   is the moment at which the object becomes visible. A part is committed to a register of its own instead. A version
   that keeps its id from another store goes on to `imported`, which finds its place among the versions of the key.

If the commit fails, `refused` tells the drives that the shards are garbage, as soon as it is certain that no record
will refer to them. If the process dies instead, the drives find that out by themselves later.

In a bucket that deduplicates, `dedup` wraps steps 2 to 5, and yields a reference to a shared body. `delete` and
`attributes` change only records, and write no shards.
"""
