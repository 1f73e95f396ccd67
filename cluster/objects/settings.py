"""Settings of the object store: its memory budgets, and how long a request waits for drives and clients."""

from typing import Literal

import attrs

# When a PUT may leave out a drive that is far slower than the others. "shards" is satisfied by any D durable shards
# (I4). With "node", the others must also survive the loss of any one machine.
AckPolicy = Literal["shards", "node"]


@attrs.frozen(kw_only=True)
class ObjectSettings:
    """The tuning parameters of an object store. D is the number of shards that must be durable (I4).

    Attributes:
        ack: See AckPolicy.
        buffer_budget: The size of the buffer pool in bytes.
        record_cache_bytes: The size of the record cache.
        queue_chunks: How many chunks of one body may be queued for one drive.
        lag_seconds: How long a drive must be far slower than the others before PUTs leave it out.
        stage_seconds: How long a transfer of shards may make no progress before it is given up.
        client_seconds: A client may hold as much memory as it fills or drains in this time.
        hedge_share: The fraction of shard reads that may be hedged. Zero disables hedging of late reads.
        hedge_min_seconds: The minimum time before a read counts as late.
        stall_seconds: The least time without progress after which a shard read is hedged regardless of the budget.
    """

    ack: AckPolicy = "shards"
    buffer_budget: int = 64 * 1024 * 1024
    record_cache_bytes: int = 8 * 1024 * 1024
    queue_chunks: int = 2
    lag_seconds: float = 2.0
    stage_seconds: float = 30.0
    client_seconds: float = 0.25
    hedge_share: float = 0.03
    hedge_min_seconds: float = 0.02
    stall_seconds: float = 2.0
