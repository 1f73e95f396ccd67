"""What an index has lost with its damaged pages, and has not got back yet (ADR 84). Pure.

The keys of lost rows are unknown, but the neighbouring pages bound them. Within such a *lost range*, a row that the
index has is valid, but the absence of a row means nothing (I36).
"""

from collections.abc import Mapping

import msgspec
from msgspec.structs import replace

from cluster.base.ids import RowKey
from cluster.register.keys import AFTER_SYSTEM, bucket_of

LOSSES = "losses"  # control value: the Losses in MessagePack


class LostRange(msgspec.Struct, frozen=True, array_like=True):
    """The row keys in [start, stop). They are either all system registers, or none of them is."""

    number: int  # tells ranges apart, which may overlap
    start: RowKey
    stop: RowKey
    ceiling_ms: int  # no lost row had a ballot above this hybrid time


class Losses(msgspec.Struct, frozen=True, array_like=True):
    """The losses of one index. `row in losses` says whether a row key is in a lost range."""

    ranges: tuple[LostRange, ...] = ()
    last_number: int = 0
    # The range of the rows whose buckets have to be counted again, because their totals include lost rows.
    miscounted: tuple[RowKey, RowKey] | None = None
    lacks_totals: bool = False  # totals were lost themselves, so they are not even nearly right

    def __contains__(self, row: RowKey) -> bool:
        return any(lost.start <= row < lost.stop for lost in self.ranges)

    def find_first(self, start: RowKey, stop: RowKey | None) -> RowKey | None:
        """Returns the first key in [start, stop) that is in a lost range, or None. A `stop` of None is no bound."""
        firsts = (max(start, lost.start) for lost in self.ranges if start < lost.stop)
        return min((key for key in firsts if stop is None or key < stop), default=None)

    def with_range(self, start: RowKey, stop: RowKey, ceiling_ms: int) -> Losses:
        """Adds a loss. System registers and objects get separate ranges, because different drives refill them."""
        ranges = self.ranges
        number = self.last_number
        of_system = (start, min(stop, AFTER_SYSTEM))
        of_objects = (max(start, AFTER_SYSTEM), stop)
        for first, end in (of_system, of_objects):
            if first < end:
                number += 1
                ranges += (LostRange(number, first, end, ceiling_ms),)
        return replace(self, ranges=ranges, last_number=number)

    def with_miscounted(self, start: RowKey, stop: RowKey) -> Losses:
        """Widens `miscounted` to include the buckets of the rows in [start, stop)."""
        start = RowKey(bucket_of(start))
        stop = RowKey(bucket_of(stop) + b"\xff")
        first, end = self.miscounted or (start, stop)
        return replace(self, miscounted=(min(start, first), max(stop, end)))

    def after_refill(self, starts: Mapping[int, RowKey]) -> Losses:
        """Advances the starts of the ranges with these numbers, and drops those that become empty."""
        advanced = (
            replace(lost, start=max(lost.start, starts.get(lost.number, lost.start)))
            for lost in self.ranges
        )
        return replace(self, ranges=tuple(lost for lost in advanced if lost.start < lost.stop))


NO_LOSSES = Losses()
_decoder = msgspec.msgpack.Decoder(Losses)


def decode_losses(stored: bytes | None) -> Losses:
    """Decodes the control value, which most indexes lack. Raises msgspec.DecodeError."""
    return _decoder.decode(stored) if stored else NO_LOSSES
