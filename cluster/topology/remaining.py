"""Computes how many more failures the cluster tolerates, based on the status that its drives report.

A drive with missing shards may lack the shard of any object, so it does not count as complete. The result may therefore
be too low. It is too high only if shards are corrupt or missing and the drives have no record of that yet. Reads
tolerate no failure while some data is only in MinIO's files, whose parity is unknown and is never restored.
"""

from collections.abc import Collection, Sequence, Set as AbstractSet
from functools import partial

import msgspec

from cluster.base.ids import DriveId
from cluster.drives.drive import FULL, VOTING, DriveStatus
from cluster.drives.shared_space import find_shared_disks
from cluster.layout.document import Layout
from cluster.topology.tolerance import tolerates


class RemainingTolerance(msgspec.Struct, frozen=True):
    """The number of drives, disks, machines or zones that may fail while requests still succeed.

    -1 means that requests already fail, and None that the number is unknown or that the store has no zones. The fields
    without a prefix apply to both reads and writes, or to reads alone if writes already fail.
    """

    drives: int | None
    read_drives: int | None
    write_drives: int
    disks: int | None
    read_disks: int | None
    write_disks: int
    nodes: int | None
    read_nodes: int | None
    write_nodes: int
    zones: int | None
    read_zones: int | None
    write_zones: int | None


def remaining_tolerance(
    layout: Layout,
    drives: Collection[DriveStatus],
    *,
    can_read: bool = True,
    can_write: bool | None = None,
    objects_only: bool = False,
) -> RemainingTolerance:
    """Returns the remaining tolerance of the cluster. `objects_only` is as in `tolerates`.

    `can_write` says whether a PUT succeeds now. By default, that is concluded from the states of the drives. A drive
    without a status counts as out of service.
    """
    placed = {ref.drive for ref in layout.all_drives()}
    drives = [drive for drive in drives if drive.drive in placed]
    down = placed - {drive.drive for drive in drives if drive.state in VOTING}
    full = {drive.drive for drive in drives if drive.state in FULL}
    lacking = _find_lacking(layout, drives, down) - down
    tolerance_without = partial(
        tolerates, layout, disks=find_shared_disks(drives), objects_only=objects_only
    )
    # Reads cannot count on drives that lack shards, and writes cannot count on full ones.
    if_complete = tolerance_without(down)
    reads = tolerance_without(down, lacking=lacking) if lacking else if_complete
    writes = tolerance_without(down | full) if full else if_complete
    # Enough drives respond, but too many lack shards, possibly of the same object.
    is_unknown = reads.read_drives < 0 <= if_complete.read_drives
    if can_write is None:
        can_write = writes.write_drives >= 0

    def combine(of_reads: int, of_writes: int) -> tuple[int | None, int | None, int]:
        """Returns the numbers for both reads and writes, for reads, and for writes."""
        write = max(0, of_writes) if can_write else -1
        if layout.import_stage:
            of_reads = min(of_reads, 0)
        if not can_read:
            return -1, -1, write
        if is_unknown:
            return None, None, write
        both = of_reads if write < 0 else min(of_reads, write)
        return both, of_reads, write

    return RemainingTolerance(
        *combine(reads.read_drives, writes.write_drives),
        *combine(reads.read_disks, writes.write_disks),
        *combine(reads.read_nodes, writes.write_nodes),
        *(combine(reads.read_zones, writes.write_zones) if layout.zones else (None, None, None)),
    )


def count_missing_shards(layout: Layout, drives: Sequence[DriveStatus]) -> list[int | None]:
    """Returns the length of each repair queue, without the shards that are moving there from another drive."""
    receiving = {
        position.receiver
        for position in layout.distinct_positions
        if position.handover or position.was_handed_over
    }
    return [
        max(0, drive.missing_shards - drive.backlog.moving)
        if drive.missing_shards and drive.drive in receiving
        else drive.missing_shards
        for drive in drives
    ]


def _find_lacking(
    layout: Layout, drives: Sequence[DriveStatus], down: AbstractSet[DriveId]
) -> set[DriveId]:
    """Returns the drives that are not known to have all their shards and rows."""
    counts = zip(drives, count_missing_shards(layout, drives), strict=True)
    lacking = {drive.drive for drive, missing in counts if missing != 0 or drive.lost_ranges}
    # A hint means that some drive missed rows, and may lack shards without knowing it. A status names the drives of
    # only a sample of the hints. Any others may be for any peer, unless a peer that is down explains them.
    with_hints = [drive for drive in drives if drive.holds_hints]
    lacking.update(*(drive.backlog.behind for drive in with_hints))
    with_other_hints = {drive.drive for drive in with_hints if not drive.backlog.names_all_behind}
    groups = [
        {position.drive for position in partition.positions} for partition in layout.representatives
    ]
    unexplained = with_other_hints.difference(*(group for group in groups if group & down))
    return lacking.union(*(group for group in groups if group & unexplained))
