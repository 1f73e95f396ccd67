"""Finds a part of an object by its position or by a byte range, without a pass over all parts."""

from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from operator import attrgetter

import msgspec

from cluster.base.cache import MIB
from cluster.register.records import Part, PartOutline, decode_parts

MANY_PARTS = 32  # the offsets of an object with more parts are cached
INDEX_CACHE_BYTES = 16 * MIB  # in each process
INDEXED_PART_BYTES = 64  # the memory that `index_part_list` needs for a part beyond its encoding

_SIZE_OF = attrgetter("size")
_list_decoder = msgspec.msgpack.Decoder(list[msgspec.Raw])
_part_decoder = msgspec.msgpack.Decoder(Part)


class PartIndex[P: PartOutline]:
    """The parts of an object, each of which is made only when it is needed.

    Attributes:
        offsets: The first byte of each part, and then the object's size.
    """

    def __init__(self, offsets: Sequence[int], part_at: Callable[[int], P]) -> None:
        self.offsets = offsets
        self._part_at = part_at

    def __len__(self) -> int:
        return len(self.offsets) - 1

    def __getitem__(self, index: int) -> P:
        return self._part_at(index)

    def __iter__(self) -> Iterator[P]:
        return map(self._part_at, range(len(self)))

    def find_touched(self, start: int, stop: int) -> range:
        """Returns the indexes of the parts with bytes start..stop-1, and of empty ones between them."""
        first = bisect_right(self.offsets, start) - 1
        return range(first, bisect_left(self.offsets, stop, hi=len(self)))


def add_up_offsets(sizes: Iterable[int]) -> Sequence[int]:
    """Returns the `PartIndex.offsets` of parts with these sizes."""
    return array("q", accumulate(sizes, initial=0))


def index_parts[P: PartOutline](parts: Sequence[P]) -> PartIndex[P]:
    """Returns the index of parts that are already decoded."""
    return PartIndex(add_up_offsets(map(_SIZE_OF, parts)), parts.__getitem__)


def index_part_list(data: bytes) -> PartIndex[Part]:
    """Returns the index of a long part list. It keeps the parts encoded, which takes a third of the memory."""
    offsets = index_parts(decode_parts(data)).offsets
    encoded = _list_decoder.decode(data)
    return PartIndex(offsets, lambda index: _part_decoder.decode(encoded[index]))
