"""Replication: sends the versions of a bucket to buckets on a remote (ADR 48).

The `configuration` of a bucket subscribes it to the change feed, which keeps two `queues` for each destination. The
`replicator` takes changes from them, and runs one of its `attempts` for each key. `keys` decides from the versions of
that key what is missing. `destinations` sends that in the way that the other server needs, and `transfer` moves the
data of each `source` version. `links` remembers which destinations are available.
"""
