"""Reads, writes and lists registers by quorum, on behalf of the node that coordinates a request.

`cluster.register` makes the protocol's decisions. This package chooses the drives, sends the messages, keeps the
deadlines, and turns the outcomes into the errors of `cluster.base.errors`. Most callers need only
`register_client.RegisterClient`.

Every operation begins in `directory`, which derives the `members` of a row's partition from the current layout. It
then asks those drives in one or more `rounds`, which collect the replies by callback under a deadline.

- A read asks the nearest read quorum, and more drives if those fail or are late (`queries`). If the newest state is not
  known to be chosen, it is read again, and concurrent readers share that work (`shared_reads`).
- A write first queues behind the node's other writers of the key (`write_locks`). `commit` then runs one `attempt` for
  each ballot, until the outcome is known or the attempts are used up.
- A listing (`scan`) and the usage of a bucket (`usage`) concern all partitions. They ask a `cover`, which is a group of
  drives that includes a read quorum of each partition.

`document` keeps a typed value in a system register, and `fan_out` divides a message about many rows among their drives.

After QuorumError or StaleBucketError, a write has had no effect. After OutcomeUnknownError, it may have taken effect,
or may still do so later. Timeouts are in seconds of Trio's clock.

A drive is named by its *index* in the `drives` of the Members or the Cover at hand. Quorums are checked for every reply
of every request, so they take sets of indexes as plain bitmaps, with bit i for index i. Other code reads and builds
those bitmaps with `PositionSet`. To *hedge* is to ask further drives because the first ones are late.
"""
