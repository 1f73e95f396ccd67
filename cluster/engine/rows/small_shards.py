"""Reads the small shards that a drive sends along with their records (ADR 75).

The shards that are requested while a statement runs share the next one, as head rows do.
"""

from collections.abc import Callable, Mapping
from functools import partial

from cluster.base.ids import DataId
from cluster.base.path_sizes import ROW_SHARD_BYTES, SMALL_SHARD_BYTES
from cluster.engine.index.group_read import GroupRead
from cluster.layout.document import Layout
from cluster.layout.levels import SECOND_LEVEL
from cluster.register.records import Part

_MAX_WAITING = 256  # requests; this bounds the memory of one statement's result
_Then = Callable[[Mapping[int, bytes]], None]


def row_shard_limit(layout: Layout | None) -> int:
    """Returns the size in bytes up to which a new shard goes into the index, which saves two fsyncs.

    A single node keeps the lower limit, because it has no round trip to save, and reads cached files without a thread.
    Version 1.0 looks for a larger shard only in a file.
    """
    if layout is None or layout.feature_level < SECOND_LEVEL or len(layout.nodes) == 1:
        return ROW_SHARD_BYTES
    return min(layout.block, SMALL_SHARD_BYTES)


class SmallShards:
    """The reader of the shards in one drive's index."""

    def __init__(self, reads: GroupRead) -> None:
        self._reads = reads
        self._waiting: list[tuple[DataId, _Then]] = []
        self._is_reading = False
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
        if not self._is_reading:
            self._launch()

    def _launch(self) -> None:
        waiting, self._waiting, self._is_reading = self._waiting, [], True
        data = [data_id for data_id, _ in waiting]
        self._reads.submit(lambda index: index.small_shards(data), partial(self._deliver, waiting))

    def _deliver(
        self,
        waiting: list[tuple[DataId, _Then]],
        found: Mapping[DataId, Mapping[int, bytes]] | None,
        _error: str,
    ) -> None:
        self._is_reading = False
        if self._waiting:
            self._launch()
        for data_id, then in waiting:
            then(found.get(data_id, {}) if found else {})
