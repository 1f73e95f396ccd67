"""Detects when the new drive of a position has all of its shards, and marks the position as complete in the layout.

Most of these shards are referenced by the registers of the drive's own set. The drive copied those rows before it began
to vote, and added the missing shards to its repair queue. Remote bodies appear in none of these rows, but the other
drives of the set keep reference checks for them. The new drive copies and runs these checks, which adds the remaining
shards to its repair queue.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import ClusterError
from cluster.base.ids import NO_DATA_ID, DataId, DriveId, NodeId, data_id_hlc
from cluster.drives.drive import Drive, DriveError
from cluster.drives.hosted_drive import HostedDrive
from cluster.drives.layout_drives import LayoutDrives
from cluster.drives.rows.queues.reference_checks import CHECKS_AT_A_TIME
from cluster.healing.repair.undecodable import Survey
from cluster.healing.row_repair import Copier
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout, Position
from cluster.layout.quorum import fewest_shards
from cluster.metadata.table import Table
from cluster.register.anti_entropy import CheckPage, ListChecks, ListMissingShards, MissingShardPage
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import PositionRef, complete_data, position_at
from cluster.topology.changes.refusals import WrongStepError


def incomplete_positions(layout: Layout, node: NodeId) -> list[tuple[PositionRef, Position]]:
    """Returns the positions on a node's drives that vote but may still lack shards."""
    return [
        (PositionRef(erasure_set.set_id, number), position)
        for erasure_set in layout.sets
        for number, position in enumerate(erasure_set.positions)
        if position.node == node and position.voting and not position.data_complete
    ]


def others_know_all_bodies(layout: Layout, set_id: int, silent: Collection[int]) -> bool:
    """Returns whether every body of a set must be on at least one complete drive outside the `silent` positions."""
    positions = enumerate(layout.erasure_set(set_id).positions)
    unknown = sum(number in silent or not one.data_complete for number, one in positions)
    code = layout.code_of(set_id)
    return unknown < fewest_shards(code.k, code.n)


def _complete(layout: Layout, position_ref: PositionRef, drive: DriveId) -> Layout:
    if position_at(layout, position_ref).drive != drive:
        raise WrongStepError(f"{position_ref} has been assigned to another drive")
    return complete_data(layout, position_ref)


class Completion:
    """Tracks the new drives of one node until they are complete. `step` must be called periodically."""

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        table: Table,
        layout_drives: LayoutDrives,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
    ) -> None:
        self._me, self._agreement, self._table = me, agreement, table
        self._layout_drives, self._own, self._settings = layout_drives, own, settings
        # By (new drive, source drive): the last check that was copied, or None when all have been.
        self._cursors: dict[tuple[DriveId, DriveId], DataId | None] = {}

    async def step(self, unnamed: Collection[DataId]) -> None:
        """Advances each new drive. No record refers to the bodies in `unnamed`, so their shards are not required."""
        unreferenced = frozenset(unnamed)
        for drive in self._own().values():
            drive.exclude_unreferenced(unreferenced)
        layout = self._agreement.current
        incomplete = incomplete_positions(layout, self._me)
        if not incomplete:
            self._cursors.clear()
        for position_ref, position in incomplete:
            new = self._own().get(position.drive)
            if new is None or new.reference_checks is None:
                continue
            try:
                if len(layout.sets) > 1 and not await self._copy_checks(position_ref, new):
                    continue
                if not await self._lacks_shards(position_ref, new, unnamed):
                    change = partial(_complete, position_ref=position_ref, drive=position.drive)
                    await self._agreement.propose(self._table, change)
            except (ClusterError, DriveError):
                continue  # the next step tries again

    async def _copy_checks(self, position_ref: PositionRef, drive: HostedDrive) -> bool:
        """Copies the reference checks of the set's other drives. Returns True if no body can have been missed.

        Each body was durable on several drives, so a few drives may fail to respond. A second dead drive therefore does
        not block completion.
        """
        copier = Copier(self._table, position_ref.set_id, self._settings)
        layout, silent = self._agreement.current, set[int]()
        for number, other in enumerate(self._layout_drives.drives_of(position_ref.set_id)):
            pair = drive.drive_id, other.drive_id
            after = self._cursors.get(pair, NO_DATA_ID)
            while other.drive_id != drive.drive_id and after is not None:
                before = after
                after = await self._copy_page(copier, position_ref, drive, other, after)
                self._cursors[pair] = after
                if before == after:
                    silent.add(number)
                    break
        return not silent or others_know_all_bodies(layout, position_ref.set_id, silent)

    async def _copy_page(
        self,
        copier: Copier,
        position_ref: PositionRef,
        drive: HostedDrive,
        other: Drive,
        after: DataId,
    ) -> DataId | None:
        request = ListChecks(after=after, limit=CHECKS_AT_A_TIME, epoch=copier.epoch)
        page = await copier.ask(other, request)
        if not isinstance(page, CheckPage) or drive.reference_checks is None:
            return after  # no progress: this drive may know of bodies that no other has reported
        await drive.reference_checks.add_checks(
            [
                msgspec.structs.replace(
                    check,
                    positions=1 << position_ref.position,
                    seen=False,
                    dead=False,
                    ballot=BALLOT_ZERO.pack(),
                )
                for check in page.checks
            ]
        )
        return page.next

    async def _lacks_shards(
        self, position_ref: PositionRef, drive: HostedDrive, unnamed: Collection[DataId]
    ) -> bool:
        """Returns whether the drive lacks a shard, or an undecided check may still show that it does."""
        # The order matters, because a check that is decided in between moves to the repair queue.
        if drive.reference_checks is None or await drive.reference_checks.has_undecided():
            return True
        copier = Copier(self._table, position_ref.set_id, self._settings)
        if (recovery := self._agreement.current.recovery) is not None:
            return await self._lacks_repairable_shard(copier, drive, unnamed, recovery.floor_ms)
        request = ListMissingShards(after=NO_DATA_ID, limit=len(unnamed) + 1, epoch=copier.epoch)
        page = await copier.ask(drive, request)
        return not isinstance(page, MissingShardPage) or any(
            d.data_id not in unnamed for d in page.repairs
        )

    async def _lacks_repairable_shard(
        self, copier: Copier, drive: HostedDrive, unnamed: Collection[DataId], recovered_ms: int
    ) -> bool:
        """Returns whether the drive lacks a shard that can still be rebuilt. Raises ClusterError if a drive is down.

        Drives that a forced recovery has given up never return, so a body with too few shards is lost. It must not keep
        the position incomplete, because object lock may prevent its deletion. A body is never considered lost if it was
        written after the recovery (the hybrid time `recovered_ms`), or if the shards on temporarily absent former
        drives could complete it.
        """
        layout, table = self._agreement.current, self._table
        positions = layout.erasure_set(copier.set_id).positions
        holders = {p.drive for p in positions if p.recovery != "lost"}
        former = {number: p.previous.drive for number, p in enumerate(positions) if p.previous}
        down = self._layout_drives.find_down()
        holders |= set(former.values()) - down
        may_return = down - self._layout_drives.find_dropped()
        absent = [number for number, former_drive in former.items() if former_drive in may_return]
        survey = Survey(table, layout, self._layout_drives, holders)
        after: DataId | None = NO_DATA_ID
        while after is not None:
            request = ListMissingShards(after=after, limit=self._settings.rows, epoch=copier.epoch)
            page = await copier.ask(drive, request)
            if not isinstance(page, MissingShardPage):
                return True
            for repair in page.repairs:
                if repair.data_id in unnamed:
                    continue
                is_newer = data_id_hlc(repair.data_id) > recovered_ms
                if is_newer or not await survey.is_lost(repair, copier.set_id, absent):
                    return True
            after = page.next
        return False
