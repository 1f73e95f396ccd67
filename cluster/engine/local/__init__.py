"""A drive in a local directory: its index, its shard files, and the threads that access them.

Begin with `drive`, whose `open_local_drive` puts the parts together. `directory` locks the drive and opens its index,
and `format` says which drive a directory holds. What a drive in PostgreSQL shares with this one is in `kinds/`.

Requests for registers go on to `cluster.engine.rows`, and those for shards to `shards/`. Every part reports its errors
to `health`, which takes the drive out of service if a write has failed. `medium` tells a bad sector from a dead disk.

In the background, `background` measures the free space for `space/` and checkpoints the log, `reconciler` finds the
shard files that a crash has left without a row, and `medium_scrub` verifies the files with the help of `scrub/`.
`index_damage/` recovers from damage to the index, and `external_index/` keeps an index on another disk.
"""
