"""The change feed, which delivers the changes of buckets to their subscribers at least once (ADR 45).

It follows the transactional outbox pattern. A change passes through three places, and leaves each only after the next
one has it, so a crash can duplicate a change but cannot lose it.

1. A write stores the change in the record of its key, in the same commit as the new version. Each drive keeps an index
   of such rows, its outbox.
2. `collector` decides when to take the change from there. `outboxes` appends it to the queue of each subscriber, and
   then tells the drives to drop it from the record. `queues` stores a queue as a range of registers.
3. `delivery` offers the queued changes to a consumer, such as notifications or replication, and removes those that the
   consumer has processed.

`service.ChangeFeed` runs the collector and the deliveries of a node, and works out which partitions the node leads. It
also runs `limit`, which trims the queues when `sizes` finds that they take too much space. `subscribers` is the part of
the interface that needs no local drives, and `backlog` measures for it what is still waiting. `model` has the types
that consumers see.
"""
