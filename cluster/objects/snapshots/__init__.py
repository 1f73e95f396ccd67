"""Snapshots of buckets. cluster.register.snapshots has the rule by which the registers keep what these show.

A snapshot is an entry in its bucket's record (`changes`), and is read like a bucket, under a name from
cluster.objects.snapshot_names. `reading` finds the versions that it shows of one key. After a removal, `pruning` frees
what no other snapshot needs. `schedules` decides which snapshots to take and to remove as time passes.
"""
