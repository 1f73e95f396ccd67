"""Sets that version 1.0 has formed, but has not used yet (ADR 19).

A node of version 1.0 can remove such a set. It must therefore be marked as used before system registers move to it.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import Layout, Partition


def with_used_sets(layout: Layout, set_ids: Collection[int]) -> tuple[Partition, ...]:
    """Returns the layout's sets, with the given ones marked as used."""
    return tuple(
        replace(one, is_used=True) if one.set_id in set_ids else one for one in layout.partitions
    )


def freed_drives(old: Layout, new: Layout) -> set[DriveId]:
    """Returns the drives of the sets that were removed between two layouts."""
    removed = (one for one in old.partitions if new.find_partition(one.id) is None)
    return {position.drive for one in removed for position in one.positions}
