"""Reads the small shards that a drive sends along with their records (ADR 34).

One statement reads all shards that have been requested by the time it begins.
"""

from collections.abc import Callable, Mapping

from cluster.base.ids import DataId
from cluster.base.path_sizes import ROW_SHARD_BYTES, SMALL_SHARD_BYTES
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import IndexReads
from cluster.layout.document import Layout
from cluster.register.records import Part

_MAX_WAITING = 256  # requests; this bounds the memory of one statement's result
_Results = list[Mapping[int, bytes]]  # for the first requests that wait
_Then = Callable[[Mapping[int, bytes]], None]


def row_shard_limit(layout: Layout | None) -> int:
    """Returns the size in bytes up to which a new shard goes into the index, which saves two fsyncs.

    A single node keeps the lower limit, because it has no round trip to save, and reads cached files without a thread.
    """
    if layout is None or len(layout.nodes) == 1:
        return ROW_SHARD_BYTES
    return min(layout.block, SMALL_SHARD_BYTES)


class SmallShards:
    """The reader of the shards in one drive's index."""

    def __init__(self, reads: GroupRead) -> None:
        self._reads = reads
        self._waiting: list[tuple[DataId, _Then]] = []  # unless it is empty, a read is under way
        self.count = 0  # of requests, from which the throttle learns that clients use the drive

    def read(self, part: Part, layout: Layout | None, then: _Then) -> None:
        """Calls `then` with the part's intact shards by position, if this layout keeps such shards in the index.

        It gets none if the index fails or is overloaded. The coordinator then uses Drive.read_blocks, which says why.
        """
        self.count += 1
        if part.size > part.k * row_shard_limit(layout) or len(self._waiting) >= _MAX_WAITING:
            then({})
            return
        self._waiting.append((part.data_id, then))
        if len(self._waiting) == 1:
            self._reads.submit(self._read_waiting, self._deliver)

    def _read_waiting(self, index: IndexReads) -> _Results:
        """Returns the shards for each request that waits, in order.

        It runs in the reader's thread, while the Trio thread may append further requests.
        """
        data = [data_id for data_id, _ in self._waiting.copy()]
        shards = index.small_shards(data)
        return [shards.get(data_id, {}) for data_id in data]

    def _deliver(self, results: _Results | None, _error: str) -> None:
        """Answers the requests that a read has covered, and starts the next read if others have arrived meanwhile.

        If the read has failed, `results` is None, and all waiting requests get no shards.
        """
        results = results or [{} for _ in self._waiting]
        answered = self._waiting[: len(results)]
        self._waiting = self._waiting[len(results) :]
        if self._waiting:
            self._reads.submit(self._read_waiting, self._deliver)
        for (_, then), shards in zip(answered, results, strict=True):
            then(shards)
