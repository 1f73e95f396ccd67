"""Placement: chooses the erasure set for a key's register and for a new body.

A register's set is fixed for the life of its bucket, so adding sets never moves a register. A body may be stored in any
set. New bodies are distributed by free space, and existing ones are only moved out of full sets.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate

from cluster.base.ids import BucketId
from cluster.layout.document import ErasureSet, Layout

_NEARLY_EVEN = 0.9  # a set with this fraction of the average free space keeps all its bodies


def home_set(bucket: BucketId, key: bytes, placement_sets: Sequence[int]) -> int:
    """Returns the set that holds the register of a key, chosen by hash from the bucket's ordered placement sets."""
    if len(placement_sets) == 1:
        return placement_sets[0]
    digest = blake2b(bucket + key, digest_size=8).digest()
    return placement_sets[int.from_bytes(digest, "big") % len(placement_sets)]


def spread_body(home: int, homes: Collection[int], free: Mapping[int, int], roll: float) -> int:
    """Chooses the set for a new body, so that the sets receive bodies in proportion to their free space.

    Reading a body outside its home set needs two sets to be available, so a home set passes on only what exceeds its
    share (a maximal coupling). If all sets have about the same free space, every body stays in its home set.

    Args:
        home: The home set of the body's key.
        homes: The sets over which the bucket's keys are evenly distributed.
        free: The free bytes of each candidate set.
        roll: A random number in [0, 1).
    """
    total, sources = sum(free.values()), free.keys() & {home, *homes}
    if home not in free or not total:
        return home
    stays = free[home] * len(sources) / total
    if stays >= _NEARLY_EVEN or roll < stays:
        return home
    wanted = {
        one: size - (total // len(sources) if one in sources else 0) for one, size in free.items()
    }
    lacking = {one: size for one, size in wanted.items() if size > 0}
    return choose_set(lacking, (roll - stays) / (1 - stays))


def choose_set(free: Mapping[int, int], roll: float) -> int:
    """Chooses a set at random, weighted by its free bytes. `free` must not be empty, and `roll` is in [0, 1).

    A set whose free space is 0 or not yet known has a small nonzero weight.
    """
    ends = list(accumulate(size + 1 for size in free.values()))
    return list(free)[min(bisect_right(ends, roll * ends[-1]), len(ends) - 1)]


def equally_safe_sets(layout: Layout, home: int) -> frozenset[int]:
    """Returns the sets that survive the loss of a machine, or all sets if the home set does not survive it either."""
    machines = layout.machines

    def survives_a_machine(one: ErasureSet) -> bool:
        on_machine = Counter(machines[position.node] for position in one.positions)
        return max(on_machine.values()) <= layout.code_of(one.set_id).m

    is_safe = survives_a_machine(layout.erasure_set(home))
    return frozenset(one.set_id for one in layout.sets if not is_safe or survives_a_machine(one))
