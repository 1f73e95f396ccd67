"""Shard repair: rebuilds missing and corrupt shards, and reports data that is at risk or lost.

A repair takes these steps, and never changes a record:

1. A drive adds a body to its durable repair queue when it learns of a record whose shard it lacks, or when a read or
   the scrubber finds its shard corrupt.
2. `shards.ShardRepair` reads the `queues` of its node's drives, and asks the other drives which of these bodies they
   lack too. It takes the bodies with the fewest intact shards first. `kept_files` leaves out the shards whose files
   have survived the loss of an index.
3. It reads the record from a quorum to learn the body's code and checksum. If the body has become garbage, the entry
   is dropped from the queues.
4. `reconstruction` reads k shards, verifies the data, and writes the missing shards to their drives. It copies a shard
   instead if the previous drive of the position still has it. If too few shards are intact as a whole, `damaged_body`
   collects the intact blocks of each stripe. A body that still cannot be decoded stays queued.

The shards of a position that has moved to a new drive arrive in the same way. After each round, `completion` checks
whether such a drive has all of them, and records that in the layout.

The other modules serve operators. `exposure` tells whether stopping some drives would make objects unreadable,
`lost_data` lists what is unreadable now, and `undecodable` lists what a forced recovery would lose. `giving_up` deletes
what is proved to be lost.
"""
