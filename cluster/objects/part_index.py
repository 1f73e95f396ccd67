"""Finds the parts that a byte range touches, without a pass over all parts."""

from bisect import bisect_left, bisect_right
from collections.abc import Sequence
from typing import NamedTuple

from cluster.base.cache import MIB
from cluster.register.records import Part

MANY_PARTS = 32  # the offsets of an object with more parts are cached
INDEX_CACHE_BYTES = 16 * MIB  # in each process


class PartIndex(NamedTuple):
    """The parts of an object. `offsets` has the first byte of each, and then the object's size."""

    parts: tuple[Part, ...]
    offsets: Sequence[int]


def find_touched(offsets: Sequence[int], start: int, stop: int) -> range:
    """Returns the indexes of the parts with bytes start..stop-1, and of empty ones between them. See PartIndex."""
    return range(bisect_right(offsets, start) - 1, bisect_left(offsets, stop, hi=len(offsets) - 1))
