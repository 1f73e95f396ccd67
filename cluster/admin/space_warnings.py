"""Warns about drives of unequal size, full drives that cannot be repaired, and space that has yet to return."""

from collections.abc import Iterator, Sequence

from cluster.drives.drive import FULL, DriveStatus
from cluster.layout.document import Layout

_EQUAL_ENOUGH = 0.9  # disks of one nominal size differ by less than this ratio
_NOTABLE_RATIO = 0.02  # of a drive; an index keeps a fifth of that as free pages on purpose


def list_space_warnings(layout: Layout, drives: Sequence[DriveStatus]) -> Iterator[str]:
    """Yields the warnings for `storectl cluster status`. Pure."""
    if unequal := describe_unequal(layout, drives):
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


def describe_unequal(layout: Layout, drives: Sequence[DriveStatus]) -> str:
    """Describes how the drives of a store's only erasure set differ in size. Empty if they are about equal. Pure.

    A store with more than k + m drives gets no warning, because it fills them in proportion to their sizes.
    """
    members = {ref.drive for ref in layout.holders}
    if len(members) != len(layout.partitions[0].positions):
        return ""
    sizes = sorted(
        (drive.usage.total, drive.path)
        for drive in drives
        if drive.drive in members and drive.usage and drive.usage.total
    )
    if not sizes:
        return ""
    least, small = sizes[0]
    most, large = sizes[-1]
    if least >= most * _EQUAL_ENOUGH:
        return ""
    return (
        f"the drives are of unequal size: {small} has {least / most:.0%} of the size of {large}. When it is "
        "full, new objects take more space on the other drives. `storectl layout plan` shows which further drive "
        "would make the space usable"
    )
