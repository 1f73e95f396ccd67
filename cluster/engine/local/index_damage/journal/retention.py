"""Decides how long a journal may keep what a commit has deleted or replaced (ADR 110). Pure."""

from cluster.engine.index.rows import Batch
from cluster.register.keys import AFTER_SYSTEM, system_row

# With the read grace, for which the index itself keeps small shards, and the rewrite, this is less than a day.
RETENTION_MS = 23 * 3600 * 1000
# The registers that a rotation changes. See cluster.access.
SECRET_ROWS = frozenset(
    map(system_row, [b"key-encryption-keys", b"master-key", b"root-key", b"rotation"])
)
# The other system registers hold nothing of clients, and some are rewritten even in an idle store.
_CLIENT_PREFIXES = system_row(b"access/"), system_row(b"bucket/")


def find_deadline(batch: Batch, now_ms: int) -> int | None:
    """Returns the wall time at which a batch requires a rewrite, or None if it removes nothing of clients."""
    if not SECRET_ROWS.isdisjoint(batch.replaced):
        return 0  # at once, whatever happens to the clock
    deleted = [row for row, head in batch.heads.items() if head is None]
    is_removing = any(
        row >= AFTER_SYSTEM or row.startswith(_CLIENT_PREFIXES)
        for row in (*batch.replaced, *deleted)
    )
    return now_ms + RETENTION_MS if is_removing or batch.drop_shards else None
