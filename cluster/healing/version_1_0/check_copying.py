"""Tells the new drive of a position about remote bodies, which version 1.0 has stored outside their register's set.

These bodies appear in none of the partition's rows, but its other drives keep reference checks for them. The new drive
copies and runs these checks, which adds the shards to its repair queue.
"""

from collections.abc import Collection, Mapping

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import NO_DATA_ID, DataId, DriveId, PartitionId, RowKey
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.queues.reference_checks import CHECKS_AT_A_TIME
from cluster.healing.row_repair import Copier
from cluster.layout.document import Layout
from cluster.layout.partitions import DriveRef, Position
from cluster.layout.quorum import fewest_shards
from cluster.register.anti_entropy import CheckPage, ListChecks
from cluster.topology.changes.positions import PositionRef
from cluster.topology.layout_drives import LayoutDrives


class CheckCopier:
    """Copies reference checks to the drives of one node, and continues where its last call has ended."""

    def __init__(self, layout_drives: LayoutDrives) -> None:
        self._layout_drives = layout_drives
        # By (new drive, set, source drive): the positions whose checks are being copied, each with the epoch in which
        # the drive got it, and the last check that was copied, or None when all have been.
        self._cursors: dict[
            tuple[DriveId, int, DriveId], tuple[set[tuple[PositionRef, int]], DataId | None]
        ] = {}

    def clear(self) -> None:
        """Forgets the progress of all positions."""
        self._cursors.clear()

    async def copy(
        self,
        copier: Copier,
        layout: Layout,
        drive: HostedDrive,
        positions: Mapping[PositionRef, Position],
    ) -> dict[PartitionId, PositionRef]:
        """Copies the checks for a drive's new positions, and returns those for which it now has all that it needs."""
        silent = await self._copy_checks(copier, layout, drive, positions)
        return {
            target.partition: target
            for target in positions
            if not silent or _others_know_all_bodies(layout, target.partition, silent)
        }

    async def _copy_checks(
        self,
        copier: Copier,
        layout: Layout,
        drive: HostedDrive,
        positions: Mapping[PositionRef, Position],
    ) -> set[DriveId]:
        """Copies the reference checks of the partitions' other drives, and returns those that have not responded.

        Each body was durable on several drives, so a few drives may fail to respond. A second dead drive therefore does
        not block completion.
        """
        others = {
            ref: None
            for target in positions
            for one in layout.partition(target.partition).positions
            for ref in (one.ref, one.previous if one.was_handed_over else None)
            if ref is not None and ref.drive != drive.drive_id
        }
        wanted = {(target, one.since) for target, one in positions.items()}
        silent = set[DriveId]()
        for ref in others:
            key = drive.drive_id, copier.set_id, ref.drive
            covered, after = self._cursors.get(key, (set(), None))
            if not wanted <= covered:
                after = NO_DATA_ID
            while after is not None:
                before = after
                after = await self._copy_page(copier, positions, drive, ref, after)
                if before == after:
                    silent.add(ref.drive)
                    break
            self._cursors[key] = wanted, after
        return silent

    async def _copy_page(
        self,
        copier: Copier,
        targets: Collection[PositionRef],
        drive: HostedDrive,
        other: DriveRef,
        after: DataId,
    ) -> DataId | None:
        request = ListChecks(after=after, limit=CHECKS_AT_A_TIME, epoch=copier.epoch)
        page = await copier.ask(self._layout_drives.drive(other), request)
        if not isinstance(page, CheckPage) or drive.reference_checks is None:
            return after  # no progress: this drive may know of bodies that no other has reported
        numbers = {one.partition: one.position for one in targets}
        zero = BALLOT_ZERO.pack()
        await drive.reference_checks.add_checks(
            [
                msgspec.structs.replace(
                    check, positions=1 << number, seen=False, dead=False, ballot=zero
                )
                for check in page.checks
                if check.set_id == copier.set_id
                if (number := numbers.get(copier.locate(RowKey(check.owner)))) is not None
            ]
        )
        return page.next


def _others_know_all_bodies(
    layout: Layout, partition: PartitionId, silent: Collection[DriveId]
) -> bool:
    """Returns whether every body of a partition must be on at least one complete drive that is not `silent`."""

    def knows(position: Position) -> bool:
        if position.was_handed_over and position.previous is not None:
            return position.previous.drive not in silent
        return position.data_complete and position.drive not in silent

    found = layout.partition(partition)
    return all(
        sum(not knows(one) for one in found.positions[: code.n]) < fewest_shards(code.k, code.n)
        for code in layout.stored_codes(found)
    )
