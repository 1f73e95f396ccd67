"""Bodies that several versions share: deduplication, and copies that move no data (ADR 50).

A shared body has a register of its own, and its shards are on the drives of that register's partition. A version holds
only a reference to it. `spaces` decides which buckets may share bodies with each other.

A write gets its reference from `references`, which a read also uses to find the shards behind one. Each reference is
recorded as a referrer of the body before its version is committed. `referrers` adds and removes these, and deletes the
body after the last one. The PUT that looks for an existing body with the same content is in
cluster.objects.write.dedup.
"""
