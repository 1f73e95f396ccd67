"""Finds out when the new drive of a position has every shard that belongs there, and has the position called complete.

The rows of its own set's registers name most of these shards: the drive copied the rows before it voted, and noted as
heal debt what it lacks. Bodies whose records lie in other sets are named by no row here. Of these the other drives of
the set keep reference checks; the new drive takes them over, asks the registers, and notes its debt as well.
"""

from collections.abc import Callable, Collection, Mapping
from functools import partial

import msgspec

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import ClusterError
from cluster.base.ids import DataId, DriveId, NodeId, data_id_hlc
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
from cluster.register.anti_entropy import CheckPage, DebtPage, ListChecks, ListDebts
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import PositionRef, complete_data, position_at
from cluster.topology.changes.refusals import WrongStepError

_BEFORE_ALL = DataId(bytes(16))


def incomplete_positions(layout: Layout, node: NodeId) -> list[tuple[PositionRef, Position]]:
    """The positions on a node's drives that vote, and may lack shards. Pure."""
    return [
        (PositionRef(erasure_set.set_id, number), position)
        for erasure_set in layout.sets
        for number, position in enumerate(erasure_set.positions)
        if position.node == node and position.voting and not position.data_complete
    ]


def others_know_all_bodies(layout: Layout, set_id: int, silent: Collection[int]) -> bool:
    """Whether each body of a set was durable on a complete drive that is not at one of these positions. Pure."""
    positions = enumerate(layout.erasure_set(set_id).positions)
    unknown = sum(number in silent or not one.data_complete for number, one in positions)
    code = layout.code_of(set_id)
    return unknown < fewest_shards(code.k, code.n)


def _complete(layout: Layout, place: PositionRef, drive: DriveId) -> Layout:
    if position_at(layout, place).drive != drive:
        raise WrongStepError(f"{place} has gone to another drive meanwhile")
    return complete_data(layout, place)


class Completion:
    """Looks after the new drives of one node. Call `step` periodically."""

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
        # By new drive and other drive: the last check that was taken over; None: all were.
        self._cursors: dict[tuple[DriveId, DriveId], DataId | None] = {}

    async def step(self, unnamed: Collection[DataId]) -> None:
        """Goes on with each new drive. `unnamed`: bodies that no record names now: their shards are not missed."""
        forgiven = frozenset(unnamed)
        for drive in self._own().values():
            drive.forgive(forgiven)
        layout = self._agreement.current
        incomplete = incomplete_positions(layout, self._me)
        if not incomplete:
            self._cursors.clear()
        for place, position in incomplete:
            new = self._own().get(position.drive)
            if new is None or new.reference_checks is None:
                continue
            try:
                if len(layout.sets) > 1 and not await self._take_over_checks(place, new):
                    continue
                if not await self._owes(place, new, unnamed):
                    change = partial(_complete, place=place, drive=position.drive)
                    await self._agreement.propose(self._table, change)
            except (ClusterError, DriveError):
                continue  # the next step tries again

    async def _take_over_checks(self, place: PositionRef, drive: HostedDrive) -> bool:
        """Takes over the checks of each other drive of the set. True: no body can have been missed.

        Each body was durable on several drives, so a few may be silent: another dead one must not hold this one up.
        """
        copier = Copier(self._table, place.set_id, self._settings)
        layout, silent = self._agreement.current, set[int]()
        for number, other in enumerate(self._layout_drives.drives_of(place.set_id)):
            pair = drive.drive_id, other.drive_id
            after = self._cursors.get(pair, _BEFORE_ALL)
            while other.drive_id != drive.drive_id and after is not None:
                before, after = after, await self._take_page(copier, place, drive, other, after)
                self._cursors[pair] = after
                if before == after:
                    silent.add(number)
                    break
        return not silent or others_know_all_bodies(layout, place.set_id, silent)

    async def _take_page(
        self, copier: Copier, place: PositionRef, drive: HostedDrive, other: Drive, after: DataId
    ) -> DataId | None:
        request = ListChecks(after=after, limit=CHECKS_AT_A_TIME, epoch=copier.epoch)
        page = await copier.ask(other, request)
        if not isinstance(page, CheckPage) or drive.reference_checks is None:
            return after  # a drive that does not answer may know of bodies that nobody else has told of
        await drive.reference_checks.add_checks(
            [
                msgspec.structs.replace(
                    check, positions=1 << place.position, seen=False, dead=False, ballot=BALLOT_ZERO.pack()
                )
                for check in page.checks
            ]
        )  # fmt: skip
        return page.next

    async def _owes(
        self, place: PositionRef, drive: HostedDrive, unnamed: Collection[DataId]
    ) -> bool:
        """Whether the drive lacks a shard, or may be found to lack one."""
        # In this order: a check that is decided meanwhile becomes debt.
        if drive.reference_checks is None or await drive.reference_checks.has_undecided():
            return True
        copier = Copier(self._table, place.set_id, self._settings)
        if (recovery := self._agreement.current.recovery) is not None:
            return await self._can_get_more(copier, drive, unnamed, recovery.floor_ms)
        request = ListDebts(after=_BEFORE_ALL, limit=len(unnamed) + 1, epoch=copier.epoch)
        page = await copier.ask(drive, request)
        return not isinstance(page, DebtPage) or any(d.data_id not in unnamed for d in page.debts)

    async def _can_get_more(
        self, copier: Copier, drive: HostedDrive, unnamed: Collection[DataId], recovered_ms: int
    ) -> bool:
        """Whether the drive lacks a shard that can be computed. Raises ClusterError if a drive is away.

        The drives that a forced recovery has given up never come back, so a body with too few shards is lost. It must
        not keep the position incomplete: it may be locked against deletion. A body that was written after the
        recovery, at the hybrid time `recovered_ms`, is never given up. Nor is an older one that the shards of former
        drives could complete, as long as these drives are merely away.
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
        after: DataId | None = _BEFORE_ALL
        while after is not None:
            request = ListDebts(after=after, limit=self._settings.rows, epoch=copier.epoch)
            page = await copier.ask(drive, request)
            if not isinstance(page, DebtPage):
                return True
            for debt in page.debts:
                if debt.data_id in unnamed:
                    continue
                is_newer = data_id_hlc(debt.data_id) > recovered_ms
                if is_newer or not await survey.is_lost(debt, copier.set_id, absent):
                    return True
            after = page.next
        return False
