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
from cluster.objects.shown_reads import ShownReads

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
        shown: ShownReads | None = None,
    ) -> None:
        """`budget`: bytes. `stamp_of`: see WriteCounts.read. `shown`: what the processes show each other."""
        self._left, self._stamp_of, self._shown = budget, stamp_of, shown
        self._kept: OrderedDict[RowKey, _Kept | int] = OrderedDict()  # int: reads so far

    def stamp_of(self, ref: RegisterRef) -> Stamp | None:
        """Returns the counts with which to keep a reading. Must be called before the register is read."""
        return self._stamp_of(ref)

    def find(self, ref: RegisterRef, stamp: Stamp | None) -> Reading | None:
        """Finds a reading that is still true, of this process or of another one; None: the register must be read."""
        if stamp is None:
            return None
        kept = self._kept.get(ref.row)
        if isinstance(kept, _Kept) and kept.stamp == stamp:
            self._kept.move_to_end(ref.row)
            self._show(ref, stamp, kept.reading)
            return kept.reading
        reading = None if self._shown is None else self._shown.find(ref, stamp)
        if reading is not None:
            self._put(ref.row, _Kept(stamp, reading, _cost_of(reading)))
        return reading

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
        if stamp is not None:
            self._show(ref, stamp, reading)
        elif not reading.bodies:
            return  # there is nothing to spare
        cost = _cost_of(reading)
        if self._count(ref.row) >= _HOT:
            self._put(ref.row, _Kept(stamp, reading, cost))
        elif stamp is not None and cost <= self._left:
            self._put(ref.row, _Kept(stamp, reading, cost))
            self._kept.move_to_end(ref.row, last=False)  # the first to go

    def clear(self) -> None:
        """Forgets all readings."""
        self._left += sum(map(_cost, self._kept.values()))
        self._kept.clear()
        if self._shown is not None:
            self._shown.clear()

    def serves(self, ref: RegisterRef) -> bool:
        """Whether this process can serve a key whose drives another one has.

        It can if the object is small, and its record was read here or by the other process.
        """
        reading = self.find(ref, self._stamp_of(ref))
        return reading is not None and _is_small(reading)

    def _show(self, ref: RegisterRef, stamp: Stamp, reading: Reading) -> None:
        if self._shown is not None and _is_small(reading):
            self._shown.show(ref, stamp, reading)

    def _count(self, row: RowKey) -> int:
        kept = self._kept.get(row, 0)
        reads = _HOT if isinstance(kept, _Kept) else kept + 1
        if not isinstance(kept, _Kept):
            self._put(row, reads)
        return reads

    def _put(self, row: RowKey, kept: _Kept | int) -> None:
        self._left += _cost(self._kept.pop(row, None)) - _cost(kept)
        self._kept[row] = kept
        while self._left < 0 and self._kept:
            self._left += _cost(self._kept.popitem(last=False)[1])


def _cost_of(reading: Reading) -> int:
    versions = _VERSION_BYTES * (1 + len(reading.state.versions))
    return versions + sum(map(len, reading.bodies.values()))


def _is_small(reading: Reading) -> bool:
    """Whether the object's bytes came with its record."""
    live = reading.state.live
    return live is None or not (live.parts or (live.body is not None and live.body.count))


def _cost(kept: _Kept | int | None) -> int:
    if kept is None:
        return 0
    return kept.cost if isinstance(kept, _Kept) else _ENTRY_BYTES
