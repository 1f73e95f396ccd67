"""Chooses the set of a key's register, and the set of a new body. Pure.

The register's set is fixed for the life of its bucket, so that adding sets never moves a register. A body may lie in
any set: new bodies are spread by free space, and stored ones move only out of full sets.
"""

from bisect import bisect_right
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from hashlib import blake2b
from itertools import accumulate

from cluster.base.ids import BucketId
from cluster.layout.document import ErasureSet, Layout

_NEARLY_EVEN = 0.9  # a set with this much of the average free space keeps all its bodies


def home_set(bucket: BucketId, key: bytes, generation: Sequence[int]) -> int:
    """The set that holds the register of (bucket, key). `generation`: the ordered sets in the bucket's record."""
    if len(generation) == 1:
        return generation[0]
    digest = blake2b(bucket + key, digest_size=8).digest()
    return generation[int.from_bytes(digest, "big") % len(generation)]


def spread_body(home: int, homes: Collection[int], free: Mapping[int, int], roll: float) -> int:
    """Draws the set of a new body, so that the sets in `free` get bodies in proportion to their free bytes.

    Keys are spread evenly over `homes`. A home set that gets more than its share in that way passes on the excess, and
    no more (a maximal coupling): a body in another set than its record needs both sets to be read. So no body leaves
    its home where all sets are alike. `roll`: a random number, 0 <= roll < 1.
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
    """Draws one of these sets, of which there is at least one, in proportion to its free bytes.

    `roll`: a random number, 0 <= roll < 1. Sets whose free space is 0, or not known yet, get a small share.
    """
    ends = list(accumulate(size + 1 for size in free.values()))
    return list(free)[min(bisect_right(ends, roll * ends[-1]), len(ends) - 1)]


def equally_safe_sets(layout: Layout, home: int) -> frozenset[int]:
    """The sets that survive the loss of a machine if the home set does, including itself."""
    machines = layout.machines

    def survives_a_machine(one: ErasureSet) -> bool:
        on_machine = Counter(machines[position.node] for position in one.positions)
        return max(on_machine.values()) <= layout.code_of(one.set_id).m

    is_safe = survives_a_machine(layout.erasure_set(home))
    return frozenset(one.set_id for one in layout.sets if not is_safe or survives_a_machine(one))
