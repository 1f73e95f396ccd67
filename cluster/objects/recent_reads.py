"""Keeps the records of keys that were read. They are served as long as nobody has written to them.

Where other nodes may have written, a read quorum is asked for the record, but not for the bytes of a hot key.

Where memory is short, only keys that are read again and again get some.
"""

from collections import OrderedDict
from collections.abc import Callable

import msgspec

from cluster.base.ids import RowKey
from cluster.drives.rows.write_counts import Stamp
from cluster.metadata.table import Reading, RegisterRef

_HOT = 3  # reads in a row without a write
_ENTRY_BYTES = 200  # of a key that is not hot yet
_VERSION_BYTES = 1000  # of a version without its bytes, roughly


class _Kept(msgspec.Struct, frozen=True):
    stamp: Stamp | None  # None: writes are not counted
    reading: Reading
    cost: int


class RecentReads:
    """Readings of registers, with the counts of writes from before each. The oldest go when there are too many."""

    def __init__(
        self,
        budget: int,
        stamp_of: Callable[[RegisterRef], Stamp | None],
    ) -> None:
        """`budget`: bytes. `stamp_of`: see WriteCounts.read."""
        self._left, self._stamp_of = budget, stamp_of
        self._kept: OrderedDict[RowKey, _Kept | int] = OrderedDict()  # int: reads so far

    def stamp_of(self, ref: RegisterRef) -> Stamp | None:
        """Returns the counts with which to keep a reading. Must be called before the register is read."""
        return self._stamp_of(ref)

    def find(self, ref: RegisterRef, stamp: Stamp | None) -> Reading | None:
        """Finds a reading that is still true; None: the register must be read."""
        if stamp is None:
            return None
        kept = self._kept.get(ref.row)
        if isinstance(kept, _Kept) and kept.stamp == stamp:
            self._kept.move_to_end(ref.row)
            return kept.reading
        return None

    def recall(self, ref: RegisterRef) -> Reading | None:
        """Finds a reading that may be old. The register still has its bytes if it has its ballot."""
        kept = self._kept.get(ref.row)
        if not isinstance(kept, _Kept):
            return None
        self._kept.move_to_end(ref.row)
        return kept.reading

    def forget(self, ref: RegisterRef) -> None:
        """Forgets a reading that was found to be old."""
        self._put(ref.row, 0)

    def keep(self, ref: RegisterRef, stamp: Stamp | None, reading: Reading) -> None:
        """Keeps a reading, if there is room or the key is hot."""
        if stamp is None and not reading.bodies:
            return  # there is nothing to spare
        cost = _cost_of(reading)
        if self._count(ref.row) >= _HOT:
            self._put(ref.row, _Kept(stamp, reading, cost))
        elif stamp is not None and cost + len(ref.row) <= self._left:
            self._put(ref.row, _Kept(stamp, reading, cost))
            self._kept.move_to_end(ref.row, last=False)  # the first to go

    def clear(self) -> None:
        """Forgets all readings."""
        self._left += sum(_cost(*entry) for entry in self._kept.items())
        self._kept.clear()

    def _count(self, row: RowKey) -> int:
        kept = self._kept.get(row, 0)
        reads = _HOT if isinstance(kept, _Kept) else kept + 1
        if not isinstance(kept, _Kept):
            self._put(row, reads)
        return reads

    def _put(self, row: RowKey, kept: _Kept | int) -> None:
        self._left += _cost(row, self._kept.pop(row, None)) - _cost(row, kept)
        self._kept[row] = kept
        while self._left < 0 and self._kept:
            self._left += _cost(*self._kept.popitem(last=False))


def _cost_of(reading: Reading) -> int:
    state = reading.state
    versions = sum(_VERSION_BYTES + len(version.attributes) for version in state.versions)
    uploads = sum(_VERSION_BYTES + len(upload.attributes) for upload in state.uploads)
    return _VERSION_BYTES + versions + uploads + sum(map(len, reading.bodies.values()))


def _cost(row: RowKey, kept: _Kept | int | None) -> int:
    if kept is None:
        return 0
    return len(row) + (kept.cost if isinstance(kept, _Kept) else _ENTRY_BYTES)
