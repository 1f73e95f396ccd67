"""Layout changes that mark new sets as used, and that remove sets that were never used (ADR 19).

A new set starts out unused. The layout must mark it as used, irreversibly, before any node lists it in a bucket's
record, writes a shard to it, or moves system registers to it. Only an unused set can be removed. Marking and removal
are both compare-and-set operations on the layout register, so at most one of them succeeds, however stale a node's
layout is.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import ErasureSet, Layout
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import NotInLayoutError, StillInUseError, WrongStepError


def with_used_sets(layout: Layout, set_ids: Collection[int]) -> tuple[ErasureSet, ...]:
    """Returns the layout's sets, with the given ones marked as used."""
    return tuple(
        replace(one, is_used=True) if one.set_id in set_ids else one for one in layout.sets
    )


def mark_used(layout: Layout, set_ids: Collection[int]) -> Layout:
    """Marks the given sets as used, ignoring removed ones. Raises WrongStepError if that changes nothing."""
    sets = with_used_sets(layout, set_ids)
    if sets == layout.sets:
        raise WrongStepError("these sets are in use already, or were removed")
    return next_epoch(layout, sets=sets)


def remove_sets(layout: Layout, set_ids: Collection[int]) -> Layout:
    """Removes unused sets, and keeps nodes of version 1.0 from forming them again.

    Raises:
        NotInLayoutError: One of the sets does not exist.
        StillInUseError: One of the sets is in use.
    """
    for set_id in set_ids:
        erasure_set = layout.find_set(set_id)
        if erasure_set is None:
            raise NotInLayoutError(
                f"there is no set {set_id}: `storectl layout show` lists the sets"
            )
        if erasure_set.is_used:
            raise StillInUseError(
                f"set {set_id} is in use and cannot be removed. Its positions can move to other drives: "
                "`storectl drive retire`, `storectl node retire`"
            )
    pools = (
        replace(pool, sets=tuple(one for one in pool.sets if one not in set_ids))
        for pool in layout.all_pools
    )
    return next_epoch(
        layout,
        sets=tuple(one for one in layout.sets if one.set_id not in set_ids),
        pools=tuple(pool for pool in pools if pool.sets),
        last_removed_set=max([layout.last_removed_set, *set_ids]),
        auto_grow=False,
    )


def freed_drives(old: Layout, new: Layout) -> set[DriveId]:
    """Returns the drives of the sets that were removed between two layouts."""
    removed = (one for one in old.sets if new.find_set(one.set_id) is None)
    return {position.drive for one in removed for position in one.positions}
