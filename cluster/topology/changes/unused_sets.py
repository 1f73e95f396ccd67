"""Marks new sets as used, and removes sets that never were. Pure.

A set is formed unused. Before a node names it in a bucket's record, writes a shard to it or gives it system registers,
the layout must say that it is used, and that is never taken back. A removal requires that the set is unused. Both are
compare-and-set operations on the layout's register, so only one of them succeeds, whatever the nodes know meanwhile.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.layout.document import ErasureSet, Layout
from cluster.topology.changes.positions import next_epoch
from cluster.topology.changes.refusals import NotInLayoutError, StillInUseError, WrongStepError


def with_used_sets(layout: Layout, set_ids: Collection[int]) -> tuple[ErasureSet, ...]:
    """The sets of the layout, with these marked as used."""
    return tuple(
        replace(one, is_used=True) if one.set_id in set_ids else one for one in layout.sets
    )


def mark_used(layout: Layout, set_ids: Collection[int]) -> Layout:
    """Marks those of the sets as used that still exist. Raises WrongStepError if that changes nothing."""
    sets = with_used_sets(layout, set_ids)
    if sets == layout.sets:
        raise WrongStepError("these sets are in use already, or were removed")
    return next_epoch(layout, sets=sets)


def remove_sets(layout: Layout, set_ids: Collection[int]) -> Layout:
    """Removes unused sets, and turns automatic growth off, which would form them again.

    Raises NotInLayoutError, StillInUseError.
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
    """The drives of the sets that were removed between two layouts."""
    removed = (one for one in old.sets if new.find_set(one.set_id) is None)
    return {position.drive for one in removed for position in one.positions}
