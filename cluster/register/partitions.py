"""Maps a row to the partition that stores it.

Rows that a drive needs together, or that one request scans, have the same hash: an object with its parts and its spill
registers, a shared body with its referrers, and the segments of a queue. The shards of a body follow its owner's row.
The hash is a stored format.
"""

from xxhash import xxh3_64_intdigest

from cluster.base.ids import PartitionId, RowKey
from cluster.layout.partitions import INDEX_SHIFT, SYSTEM, KeySpace
from cluster.register.keys import AFTER_SYSTEM, bucket_of, is_segment, owner_row
from cluster.register.shared import SpacePart, is_shared, split_referrer_row


def key_space_of(row: RowKey) -> KeySpace:
    """Returns the key space of a row, or of the range that begins with it."""
    return KeySpace.SYSTEM if row < AFTER_SYSTEM else KeySpace.OBJECTS


def partition_of(mask: int, row: RowKey) -> PartitionId:
    """Returns the partition of a row, which is SYSTEM for a system register. `mask` is that of the layout."""
    if row < AFTER_SYSTEM:
        return SYSTEM
    if not mask:
        return PartitionId(0)
    return PartitionId((_hash(row) & mask) << INDEX_SHIFT)


def _hash(row: RowKey) -> int:
    """Returns the hash that selects the partition of a row. Rows that belong together hash the same bytes.

    A segment follows its queue, a referrer its shared body, and any other row the object that owns it.
    """
    if is_segment(row):
        return xxh3_64_intdigest(bucket_of(row))
    if is_shared(row) and SpacePart.REFERRERS.has(row):
        return xxh3_64_intdigest(split_referrer_row(row)[0])
    return xxh3_64_intdigest(owner_row(row))


def family_of(partition: PartitionId, coarse: int, fine: int) -> list[PartitionId]:
    """Returns the partitions under the mask `fine` that were one with `partition` under the earlier mask `coarse`.

    A mask is the number of partitions minus one. The result includes `partition` itself, and is only that if nothing
    was split in between.
    """
    if coarse == fine or partition == SYSTEM:  # the system registers are never split
        return [partition]
    # A split adds high bits to the ids, so the members of a family agree in the bits that the earlier mask covers.
    common_bits = ((coarse + 1) << INDEX_SHIFT) - 1
    ancestor = partition & common_bits
    return [
        PartitionId(ancestor | (high << INDEX_SHIFT)) for high in range(0, fine + 1, coarse + 1)
    ]
