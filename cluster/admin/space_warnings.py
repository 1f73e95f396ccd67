"""Warns about drives of unequal size, full drives that cannot be repaired, and space that has yet to return."""

from collections.abc import Iterator, Sequence

from cluster.drives.drive import FULL, DriveStatus
from cluster.layout.document import Layout
from cluster.layout.partitions import Partition

_EQUAL_ENOUGH = 0.9  # disks of one nominal size differ by less than this ratio
_NOTABLE_RATIO = 0.02  # of a drive; an index keeps a fifth of that as free pages on purpose


def list_space_warnings(layout: Layout, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields the warnings for `storectl cluster status`. Pure."""
    by_id = {drive.drive: drive for drive in drives}
    for partition in list_narrow_sets(layout):
        members = [by_id[p.drive] for p in partition.positions if p.drive in by_id]
        if unequal := describe_unequal(members):
            yield unequal
    for drive in drives:
        if drive.state in FULL and drive.missing_shards and layout.positions_of(drive.drive):
            yield (
                f"{drive.path} has no space for the shards that it lacks. Objects that were written while "
                "it was full have all their parity on other drives; others may have less until it has space"
            )
    for drive in drives:
        usage = drive.usage
        if usage is not None and usage.reclaimable > usage.total * _NOTABLE_RATIO > 0:
            yield (
                f"{drive.path} has {usage.reclaimable / (1 << 20):,.1f} MiB of free pages in its index, which only "
                "small objects can use. They return to the file system in the background, unless the node has logged "
                "HolesUnsupported"
            )


def list_narrow_sets(layout: Layout) -> list[Partition]:
    """Returns a partition of each set that has only k + m drives. Any other set fills its drives in proportion."""
    return [
        some[0]
        for some in layout.by_set.values()
        if len({p.drive for one in some for p in one.positions}) == len(some[0].positions)
    ]


def describe_unequal(drives: Sequence[DriveStatus]) -> str:
    """Describes how the drives of one set differ in their reported sizes. Empty if they are about equal. Pure."""
    sizes = sorted((one.usage.total, one.path) for one in drives if one.usage and one.usage.total)
    if not sizes or sizes[0][0] >= sizes[-1][0] * _EQUAL_ENOUGH:
        return ""
    (least, small) = sizes[0]
    (most, large) = sizes[-1]
    return (
        f"the drives are of unequal size: {small} has {least / most:.0%} of the size of {large}. When it is "
        "full, new objects take more space on the other drives. `storectl layout plan` shows which further drive "
        "would make the space usable"
    )
