"""Buckets: their records, their fences and their deletion.

Each bucket name has one system register, which `records` reads and writes. `catalog` implements the operations on
buckets, and caches their records, so that most requests need not read that register. `iterator` passes over
all buckets without holding all their settings.

The cache is safe because every request to a key carries the epoch of the bucket record that it relies on. Before a
change takes effect, `fence` makes the drives refuse older epochs. A request with an outdated record then gets
StaleBucketError, and `catalog.Buckets.retry_after_fence` repeats it with the current one.

`deletion` uses a fence, too: it first stops all writes to the bucket, and only then checks that the bucket is empty.
"""
