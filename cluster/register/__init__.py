"""The register behind each key: a CASPaxos acceptor and proposer, as state machines without I/O.

A register is one value that the drives of a partition agree on, with no leader and no log. This package only decides.
`cluster.metadata` sends the proposer's messages, and `cluster.engine.rows` stores the acceptor's decisions.

A write passes through the modules in this order:

1. `keys` names the register's row, and `partitions` maps the row to a partition.
2. The `proposer` sends a PREPARE (see `messages`). On each drive, the `acceptor` promises the ballot and returns its
   state, provided that the drive votes in the partition (`holdings`) and the bucket is not fenced (`eras`).
3. The proposer takes the newest state of a read quorum (`records`, `lone_states`), and applies the write's
   preconditions and its mutation to it (`mutations`). A write that has subscribers also records itself (`changes`).
4. The proposer sends the new state in an ACCEPT. The acceptors refuse it if they have promised a higher ballot, or if
   its data is too old (`age_rule`). The state is *chosen* once an accept quorum has stored it.
5. A LEARN tells the drives that it is chosen, so that a read needs one round trip and replaced data can be removed.

Other modules define what particular features keep in registers: the order and the ids of versions (`order`,
`version_ids`), long version histories (`spill`), the cold tier (`tiering`), deduplication (`shared`) and the import in
place (`external`). The rest define the messages of background work, which compares drives (`anti_entropy`), finds
unreferenced data (`remote_bodies`) and measures usage (`counts`). `fields` bounds the fields of all messages.

Times whose names contain `hlc` are milliseconds of the hybrid clock. In a bitmap or a `PositionSet` of drives, the
number i stands for the drive with index i in the partition's `Members`. Labels such as I11 refer to the store's
numbered invariants.
"""
