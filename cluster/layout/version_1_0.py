"""Chooses the erasure set for a key's register. Only a store that version 1.0 has extended has several.

A register's set is fixed for the life of its bucket. A new body is stored in the set of its register, but version 1.0
has stored bodies in any set.
"""

from collections.abc import Sequence
from hashlib import blake2b

from cluster.base.ids import BucketId


def home_set(bucket: BucketId, key: bytes, placement_sets: Sequence[int]) -> int:
    """Returns the set that holds the register of a key, chosen by hash from the bucket's ordered placement sets."""
    if len(placement_sets) == 1:
        return placement_sets[0]
    digest = blake2b(bucket + key, digest_size=8).digest()
    return placement_sets[int.from_bytes(digest, "big") % len(placement_sets)]
