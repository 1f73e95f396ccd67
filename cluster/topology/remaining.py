"""Computes how many more failures the cluster tolerates, based on the status that its drives report.

A drive with missing shards may lack the shard of any object, so it does not count as complete. The result may therefore
be too low. It is too high only if shards are corrupt or missing and no read has detected that yet, or if one drive has
yet to learn what it missed while another is down.
"""

from collections.abc import Collection, Mapping, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import FULL, VOTING, DriveStatus
from cluster.layout.document import Layout, Partition
from cluster.topology.tolerance import Tolerance, set_tolerates, tolerates


class RemainingTolerance(msgspec.Struct, frozen=True, kw_only=True):
    """The number of drives or nodes that may fail while requests still succeed.

    -1 means that requests already fail, and None that the number is unknown.
    """

    read_drives: int | None
    read_nodes: int | None
    write_drives: int
    write_nodes: int

    @property
    def drives(self) -> int | None:
        """The number of drive failures that both reads and writes tolerate."""
        return _fewest(self.read_drives, self.write_drives)

    @property
    def nodes(self) -> int | None:
        """The number of node failures that both reads and writes tolerate."""
        return _fewest(self.read_nodes, self.write_nodes)


def remaining_tolerance(
    layout: Layout,
    drives: Sequence[DriveStatus],
    *,
    can_read: bool,
    can_write: bool,
    set_id: int | None = None,
    disks: Mapping[DriveId, int] | None = None,
) -> RemainingTolerance:
    """Returns the remaining tolerance of one set, or of the whole cluster if `set_id` is None.

    `can_write` says whether a PUT succeeds now. Drives that have the same value in `disks` count as one.
    """

    def count(known: Layout, lost: Collection[DriveId]) -> Tolerance:
        if set_id is None:
            return tolerates(known, lost, disks)
        return set_tolerates(known, set_id, lost, disks)

    if set_id is None:
        placed = {ref.drive for ref in layout.all_drives()}
    else:
        placed = {
            p.drive for one in layout.representatives if one.set_id == set_id for p in one.positions
        }
    drives = [drive for drive in drives if drive.drive in placed]
    down = placed - {drive.drive for drive in drives if drive.state in VOTING}
    full = {drive.drive for drive in drives if drive.state in FULL}
    known = _as_proven(layout.representatives, drives, down)
    best = count(layout, down)
    is_proven = known == tuple(layout.representatives)
    proven = best if is_proven else count(replace(layout, partitions=known), down)
    writes = count(layout, down | full) if full else best
    return RemainingTolerance(
        read_drives=_known_or_none(proven.read_drives, best.read_drives) if can_read else -1,
        read_nodes=_known_or_none(proven.read_nodes, best.read_nodes) if can_read else -1,
        write_drives=max(0, writes.write_drives) if can_write else -1,
        write_nodes=max(0, writes.write_nodes) if can_write else -1,
    )


def _as_proven(
    sets: Sequence[Partition], drives: Sequence[DriveStatus], down: Collection[DriveId]
) -> tuple[Partition, ...]:
    """Returns the sets with only those drives marked as complete that are known to have all their shards."""
    # The repair queue of a drive that is receiving a position lists the shards that the previous drive still has.
    receiving = {
        p.receiver for one in sets for p in one.positions if p.handover or p.was_handed_over
    }
    lacking = {one.drive for one in drives if one.missing_shards != 0} - receiving
    with_hints = {drive.drive for drive in drives if drive.holds_hints}
    # A hint means that some drive missed rows, and may lack shards without knowing it. A status does not say which. If
    # the holder shares any partition with a drive that is down, its hints are attributed to that drive.
    for partition in sets:
        members = {position.drive for position in partition.positions}
        if not members.isdisjoint(down):
            with_hints -= members

    def known(partition: Partition) -> Partition:
        is_behind = any(position.drive in with_hints for position in partition.positions)
        return replace(
            partition,
            positions=tuple(
                replace(
                    position,
                    data_complete=position.data_complete
                    and not (is_behind or position.drive in lacking),
                )
                for position in partition.positions
            ),
        )

    return tuple(known(partition) for partition in sets)


def _known_or_none(proven: int, best: int) -> int | None:
    """Returns `proven`, or None if enough drives respond but too many lack shards, possibly of the same object."""
    return None if proven < 0 <= best else proven


def _fewest(reads: int | None, writes: int) -> int | None:
    return reads if reads is None or writes < 0 else min(reads, writes)
