"""Chooses the set of a key's register, and the set of a new body. Pure.

The register's set is fixed for the life of its bucket, so that adding sets never moves a register. A body may lie in
any set: new sets are used at once, and bodies move only out of full sets.
"""

from collections.abc import Sequence
from hashlib import blake2b

import msgspec

from cluster.ids import BucketId


def home_set(bucket: BucketId, key: bytes, generation: Sequence[int]) -> int:
    """The set that holds the register of (bucket, key). `generation`: the ordered sets in the bucket's record."""
    if len(generation) == 1:
        return generation[0]
    digest = blake2b(bucket + key, digest_size=8).digest()
    return generation[int.from_bytes(digest, "big") % len(generation)]


class SetSpace(msgspec.Struct, frozen=True):
    """The free space of a set."""

    set_id: int
    staging: int  # drives that take shards now
    free: int  # bytes on the fullest of these, as last measured


def choose_set(rooms: Sequence[SetSpace], needed: int, roll: float) -> int | None:
    """Draws a set with at least `needed` drives that take shards, in proportion to free space; None: no set has them.

    `roll`: a random number, 0 <= roll < 1. A set whose free space is not known yet gets a small share.
    """
    able = [room for room in rooms if room.staging >= needed]
    left = roll * sum(room.free + 1 for room in able)
    for room in able:
        left -= room.free + 1
        if left < 0:
            return room.set_id
    return able[-1].set_id if able else None
