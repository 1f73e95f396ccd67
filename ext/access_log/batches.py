"""Collects the log records of one process into batches, within a budget of memory. Pure."""

from collections import Counter, deque

import msgspec

from cluster.base.ids import BucketId
from ext.access_log.target import LogTarget

BATCH_BYTES = 1 << 20
MAX_BUCKET_BYTES = 8 << 20  # so that one bucket cannot use up the whole budget
MAX_BUFFERED_BYTES = 32 << 20
_BATCH_OVERHEAD_BYTES = 1024
_DAY_SECONDS = 86400


class LogSource(msgspec.Struct, frozen=True):
    """The bucket whose requests are logged. A batch does not keep its settings, which can be large."""

    bucket_id: BucketId
    name: str
    owner: str
    owner_id: str


class LogBatch(msgspec.Struct, eq=False):
    """The content of one log object. All its records are of one bucket, and of one day in UTC."""

    source: LogSource
    target: LogTarget
    event_time: float  # of the first record, in seconds since 1970
    data: bytearray = msgspec.field(default_factory=bytearray)
    records: int = 0
    key: str = ""  # chosen at the first attempt, so that a retry does not make a second object


class LogBatches:
    """The batches that are still open for records, and in `ready` those that wait for delivery."""

    def __init__(self) -> None:
        self.ready: deque[LogBatch] = deque()
        self._open: dict[tuple[bytes, LogTarget, float], LogBatch] = {}
        self._bucket_bytes: Counter[str] = Counter()
        self.buffered_bytes = 0  # of all batches that have not been released

    def add(self, source: LogSource, target: LogTarget, event_time: float, line: bytes) -> bool:
        """Adds a record. Returns False if there is no space for it."""
        batch_key = source.bucket_id, target, event_time // _DAY_SECONDS
        is_new_batch = batch_key not in self._open
        size = len(line)
        if is_new_batch:
            size += _BATCH_OVERHEAD_BYTES
        if (
            self.buffered_bytes + size > MAX_BUFFERED_BYTES
            or self._bucket_bytes[source.name] + size > MAX_BUCKET_BYTES
        ):
            return False
        if is_new_batch:
            self._open[batch_key] = LogBatch(source, target, event_time)
        batch = self._open[batch_key]
        batch.data += line
        batch.records += 1
        self._charge(source.name, size)
        if len(batch.data) >= BATCH_BYTES:
            self.ready.append(self._open.pop(batch_key))
        return True

    def close_all(self) -> None:
        """Makes all open batches ready."""
        self.ready += self._open.values()
        self._open.clear()

    def release(self, batch: LogBatch) -> None:
        """Removes a ready batch that was delivered or given up."""
        self.ready.remove(batch)
        self._charge(batch.source.name, -len(batch.data) - _BATCH_OVERHEAD_BYTES)

    def _charge(self, bucket: str, size: int) -> None:
        self.buffered_bytes += size
        self._bucket_bytes[bucket] += size
        if not self._bucket_bytes[bucket]:
            del self._bucket_bytes[bucket]
