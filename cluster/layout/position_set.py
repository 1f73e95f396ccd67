"""An immutable set of the positions of a partition, which records and messages hold as a bitmap."""

from collections.abc import Iterable, Iterator

import msgspec


class PositionSet(msgspec.Struct, frozen=True):
    """A set of positions, whose operators mean the same as those of `frozenset`. It iterates in ascending order.

    `PositionSet(bitmap)` reads a stored bitmap, and the attribute `bitmap` is the value to store or send. Every
    operation costs a Python call, so code that runs for each message or chunk uses the bitmap or a built-in set.
    """

    bitmap: int = 0  # Bit p is set if position p is a member. It is never negative.

    @classmethod
    def of(cls, positions: Iterable[int]) -> PositionSet:
        """Returns the set of these positions, which may repeat. Raises ValueError if one is negative."""
        bitmap = 0
        for position in positions:
            bitmap |= 1 << position
        return cls(bitmap)

    @classmethod
    def first(cls, count: int) -> PositionSet:
        """Returns the positions from 0 to `count` - 1, which are all those of a code with `count` shards."""
        return cls((1 << count) - 1)

    def __contains__(self, position: object) -> bool:
        if not isinstance(position, int) or position < 0:
            return False
        return bool(self.bitmap >> position & 1)

    def __iter__(self) -> Iterator[int]:
        for position in range(self.bitmap.bit_length()):
            if self.bitmap >> position & 1:
                yield position

    def __len__(self) -> int:
        return self.bitmap.bit_count()

    def __or__(self, other: PositionSet) -> PositionSet:
        return PositionSet(self.bitmap | other.bitmap)

    def __and__(self, other: PositionSet) -> PositionSet:
        return PositionSet(self.bitmap & other.bitmap)

    def __sub__(self, other: PositionSet) -> PositionSet:
        return PositionSet(self.bitmap & ~other.bitmap)

    def issubset(self, other: PositionSet) -> bool:
        """Returns whether `other` contains every position of this set."""
        return not self.bitmap & ~other.bitmap


NO_POSITIONS = PositionSet()
