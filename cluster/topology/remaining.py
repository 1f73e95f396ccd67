"""Computes how many more failures the cluster tolerates, based on the status that its drives report.

A drive with missing shards may lack the shard of any object, so it does not count as complete. The result may therefore
be too low. It is too high only if shards are corrupt or missing and no read has detected that yet.
"""

from collections.abc import Collection, Sequence

import msgspec
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import FULL, VOTING, DriveStatus
from cluster.layout.document import ErasureSet, Layout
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
) -> RemainingTolerance:
    """Returns the remaining tolerance of one set, or of the whole cluster if `set_id` is None.

    `can_write` says whether a PUT succeeds now, even if its data has to go to another set than its home set.
    """

    def count(known: Layout, lost: Collection[DriveId]) -> Tolerance:
        return tolerates(known, lost) if set_id is None else set_tolerates(known, set_id, lost)

    if set_id is None:
        sets, placed = layout.sets, {ref.drive for ref in layout.all_drives()}
    else:
        sets = (layout.erasure_set(set_id),)
        placed = {position.drive for position in sets[0].positions}
    drives = [drive for drive in drives if drive.drive in placed]
    down = placed - {drive.drive for drive in drives if drive.state in VOTING}
    full = {drive.drive for drive in drives if drive.state in FULL}
    proven = count(replace(layout, sets=_as_proven(sets, drives, down)), down)
    best = count(layout, down)
    writes = count(layout, down | full)
    return RemainingTolerance(
        read_drives=_known_or_none(proven.read_drives, best.read_drives) if can_read else -1,
        read_nodes=_known_or_none(proven.read_nodes, best.read_nodes) if can_read else -1,
        write_drives=max(0, writes.write_drives) if can_write else -1,
        write_nodes=max(0, writes.write_nodes) if can_write else -1,
    )


def _as_proven(
    sets: Sequence[ErasureSet], drives: Sequence[DriveStatus], down: Collection[DriveId]
) -> tuple[ErasureSet, ...]:
    """Returns the sets with only those drives marked as complete that are known to have all their shards."""
    lacking = {drive.drive for drive in drives if drive.missing_shards != 0}
    with_hints = {drive.drive for drive in drives if drive.holds_hints}

    def known(erasure_set: ErasureSet) -> ErasureSet:
        members = {position.drive for position in erasure_set.positions}
        # A hint means that some drive of the set missed rows, and may lack shards without knowing it. If a drive of the
        # set is down, the hint is attributed to that drive.
        is_behind = members.isdisjoint(down) and not members.isdisjoint(with_hints)
        return replace(
            erasure_set,
            positions=tuple(
                replace(
                    position,
                    data_complete=position.data_complete
                    and not (is_behind or position.drive in lacking),
                )
                for position in erasure_set.positions
            ),
        )

    return tuple(known(erasure_set) for erasure_set in sets)


def _known_or_none(proven: int, best: int) -> int | None:
    """Returns `proven`, or None if enough drives respond but too many lack shards, possibly of the same object."""
    return None if proven < 0 <= best else proven


def _fewest(reads: int | None, writes: int) -> int | None:
    return reads if reads is None or writes < 0 else min(reads, writes)
