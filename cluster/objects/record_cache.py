"""Caches the records of objects and buckets without giving up linearizable reads.

If this node has all drives of a register, a cached record is served until the node's write counters change (see
cluster.objects.write_counts). Otherwise nothing is cached. When the budget is used up, only keys that are read
repeatedly get an entry.
"""

from collections import OrderedDict
from collections.abc import Callable
from functools import partial
from typing import Protocol

import msgspec

from cluster.base.ids import RowKey
from cluster.metadata.register_client import Reading, RegisterRef
from cluster.metadata.shared_reads import SharedReads
from cluster.objects.write_counts import WriteCounters

_HOT = 3  # consecutive reads without a write that make a key hot
_COUNTER_BYTES = 200  # for a key that is not hot yet
_VERSION_BYTES = 1000  # for a version without its inline data, roughly


class ReadRegister(Protocol):
    """A quorum read of a register, such as RegisterClient.read."""

    async def __call__(
        self, ref: RegisterRef, *, bodies: bool = False, shards: bool = False
    ) -> Reading:
        """Reads the register. See RegisterClient.read."""
        ...


class _Entry(msgspec.Struct, frozen=True):
    counters: WriteCounters  # from before the read
    reading: Reading
    cost: int
    lacks_shards: bool  # the newest version has small shards, and the read did not ask for them


class RecordCache:
    """An LRU cache of records, limited to `budget` bytes. All reads raise the errors of RegisterClient.read."""

    def __init__(
        self,
        read: ReadRegister,
        budget: int = 0,
        counters_of: Callable[[RegisterRef], WriteCounters | None] = lambda _: None,
    ) -> None:
        """Creates an empty cache. `counters_of` returns the write counters of a register; see WriteCounts.read."""
        self._read = read
        self._free_bytes = budget
        self._counters_of = counters_of
        # An int counts the reads of a key that is not cached yet.
        self._entries: OrderedDict[RowKey, _Entry | int] = OrderedDict()
        self._shared = SharedReads[Reading]()

    async def read_object(self, ref: RegisterRef, *, shards: bool = False) -> Reading:
        """Reads the register of an object key, usually with the inline data of its newest version.

        With `shards`, it usually has the shards of that version, too, if they are small.
        """
        counters = self._counters_of(ref)
        entry = self._find(ref.row)
        if entry is not None and entry.counters == counters:
            is_complete = not (shards and entry.lacks_shards)
            if is_complete:
                return entry.reading
        reading = await self._read(ref, bodies=True, shards=shards)
        if counters is not None:
            self._admit(ref.row, _new_entry(counters, reading, with_shards=shards))
        return reading

    async def read_shared(self, ref: RegisterRef) -> Reading:
        """Reads a register that most requests need, such as a bucket's, without its inline data.

        Concurrent callers share a read. Each gets one that began after its call, so that it misses no earlier write.
        """
        entry = self._find(ref.row)
        if entry is not None and entry.counters == self._counters_of(ref):
            return entry.reading
        return await self._shared.run(ref.row, partial(self._read_and_keep, ref))

    async def _read_and_keep(self, ref: RegisterRef) -> Reading:
        counters = self._counters_of(ref)
        reading = await self._read(ref)
        if counters is not None:
            self._put(ref.row, _new_entry(counters, reading))
        return reading

    def is_local(self, ref: RegisterRef) -> bool:
        """Returns whether the write counters validate cached copies of a register, so that no drive is asked."""
        return self._counters_of(ref) is not None

    def clear(self) -> None:
        """Drops all entries."""
        self._free_bytes += sum(_cost_of(key, entry) for key, entry in self._entries.items())
        self._entries.clear()

    def _find(self, row: RowKey) -> _Entry | None:
        entry = self._entries.get(row)
        if not isinstance(entry, _Entry):
            return None
        self._entries.move_to_end(row)
        return entry

    def _admit(self, row: RowKey, entry: _Entry) -> None:
        """Stores an entry if its key is hot, or if it evicts nothing. Otherwise it only counts the read."""
        known = self._entries.get(row, 0)
        if isinstance(known, _Entry) or known + 1 >= _HOT:
            self._put(row, entry)
            return
        self._put(row, known + 1)
        if _cost_of(row, entry) <= self._free_bytes:
            self._put(row, entry)
            self._entries.move_to_end(row, last=False)  # the first to be evicted

    def _put(self, row: RowKey, entry: _Entry | int) -> None:
        """Stores an entry, or a count of reads, as the most recently used. It evicts others to stay in the budget."""
        if row in self._entries:
            self._free_bytes += _cost_of(row, self._entries.pop(row))
        self._entries[row] = entry
        self._free_bytes -= _cost_of(row, entry)
        while self._free_bytes < 0:
            self._free_bytes += _cost_of(*self._entries.popitem(last=False))


def _new_entry(counters: WriteCounters, reading: Reading, *, with_shards: bool = False) -> _Entry:
    """Returns an entry with an estimate of its memory. `with_shards` says whether the read asked for shards."""
    state = reading.state
    cost = _VERSION_BYTES + sum(map(len, reading.bodies.values()))
    cost += sum(map(len, reading.shards.values()))
    cost += sum(_VERSION_BYTES + len(version.attributes) for version in state.held)
    cost += sum(_VERSION_BYTES + len(upload.attributes) for upload in state.uploads)
    is_small = state.live is not None and state.live.small_part is not None
    return _Entry(counters, reading, cost, is_small and not with_shards)


def _cost_of(row: RowKey, entry: _Entry | int) -> int:
    return len(row) + (entry.cost if isinstance(entry, _Entry) else _COUNTER_BYTES)
