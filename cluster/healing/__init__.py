"""Background work, which restores redundancy, reclaims space and moves data, in bounded rounds that yield to clients.

A write needs only a quorum, so any drive may lack rows, which hold the records, and shards, which hold the data. Rows
are always repaired first, because a drive learns from a record which shards it should have.

- `anti_entropy` finds the rows that a drive lacks, and `row_repair` copies or rewrites one such row.
- `repair` rebuilds the shards that are in a drive's repair queue.
- `scrubber` reads all data of a drive, so that corruption is found and queued before a client needs the data.
- `gc` determines which bodies and bucket fences are garbage. `due_checks` reads the questions that the drives have
  about their bodies, and `references` answers them from the records, for both `gc` and `repair`.
- `rebalance` changes the layout when drives come and go, and `recoding` rewrites bodies after a change of the code.

`scheduler.Healing` runs the loops for rows, fences and layout changes. The node starts the other workers next to it
(see cluster.node.core). `settings` has the limits and intervals, and `background_settings` distributes those that an
operator can change at run time.

Every node does this work for its own drives. The state that matters is on the drives or in the layout, so a round that
fails or is interrupted is simply repeated. A task without work rests until there is activity (cluster.base.activity).
"""
