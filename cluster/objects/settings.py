"""Settings of object storage: memory for bodies, and how long a request waits for drives and clients."""

from typing import Literal

import attrs

# Below this many bytes hashing and coding run in line: to hand them to a thread, which has to wait for the
# interpreter's lock, costs more.
SMALL_WORK = 64 * 1024

# Which shards a PUT waits for: "shards" any D of them, "node" also enough to survive the loss of any one machine.
AckPolicy = Literal["shards", "node"]


@attrs.frozen(kw_only=True)
class ObjectSettings:
    """Seconds and bytes, unless a comment says otherwise."""

    ack: AckPolicy = "shards"
    buffer_budget: int = 64 * 1024 * 1024
    record_cache_bytes: int = 8 * 1024 * 1024
    straggler_min_seconds: float = 0.05  # late shards are waited for at least so long
    straggler_max_seconds: float = (
        1.0  # and at most so long, also for the spread that `ack` asks for
    )
    straggler_feed_seconds: float = 30.0  # afterwards they are written in the background
    queue_chunks: int = 4  # chunks that may wait for one drive
    overflow_seconds: float = 1.0  # a drive whose queue stays full for so long is left out
    stage_seconds: float = 30.0  # a PUT without D durable shards by then fails
    retry_seconds: float = (
        3.0  # the same limit while the body can still be coded anew for fewer drives
    )
    admission_seconds: float = (
        0.25  # a streamed PUT waits so long to hear whether a late drive is full
    )
    client_seconds: float = (
        0.25  # a client may hold the memory that it fills or empties in this time
    )
    hedge_share: float = 0.03  # of the shard reads may be doubled because they are late; 0: none
    hedge_min_seconds: float = 0.02  # no read counts as late before
    cached_seconds: float = 0.25  # a read of the page cache that takes longer waits for a disk
    stall_seconds: float = 2.0  # a shard read that takes longer is joined by a read of parity
