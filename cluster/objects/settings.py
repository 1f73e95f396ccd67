"""Settings of the object store: its memory budgets, and how long a request waits for drives and clients."""

from typing import Literal

import attrs

# Which shards a PUT waits for. "shards" is satisfied by any D durable shards (I4). "node" also waits for enough shards
# to survive the loss of any one machine.
AckPolicy = Literal["shards", "node"]


@attrs.frozen(kw_only=True)
class ObjectSettings:
    """The tuning parameters of an object store. D is the number of shards that must be durable (I4).

    Attributes:
        ack: Which shards a PUT waits for.
        buffer_budget: The size of the buffer pool in bytes.
        record_cache_bytes: The size of the record cache.
        straggler_min_seconds: The minimum wait for the remaining shards once D are durable.
        straggler_max_seconds: The maximum of that wait, including the wait that `ack="node"` adds.
        straggler_feed_seconds: How long late shards continue to be written in the background.
        queue_chunks: How many chunks of one body may be queued for one drive.
        overflow_seconds: How long a drive's queue may stay full before the drive is dropped from the PUT.
        stage_seconds: How long a PUT waits for D durable shards, and a GET for k shards, before it fails.
        retry_seconds: The limit of a PUT while it can still re-encode for fewer drives.
        admission_seconds: How long a streamed PUT waits to learn whether a late drive is full.
        client_seconds: A client may hold as much memory as it fills or drains in this time.
        hedge_share: The fraction of shard reads that may be hedged. Zero disables hedging of late reads.
        hedge_min_seconds: The minimum time before a read counts as late.
        stall_seconds: The least time without progress after which a shard read is hedged regardless of the budget.
    """

    ack: AckPolicy = "shards"
    buffer_budget: int = 64 * 1024 * 1024
    record_cache_bytes: int = 8 * 1024 * 1024
    straggler_min_seconds: float = 0.05
    straggler_max_seconds: float = 1.0
    straggler_feed_seconds: float = 30.0
    queue_chunks: int = 4
    overflow_seconds: float = 1.0
    stage_seconds: float = 30.0
    retry_seconds: float = 3.0
    admission_seconds: float = 0.25
    client_seconds: float = 0.25
    hedge_share: float = 0.03
    hedge_min_seconds: float = 0.02
    stall_seconds: float = 2.0
