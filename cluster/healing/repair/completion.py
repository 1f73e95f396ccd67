"""Detects when the new drive of a position has all of its shards, and marks the position as complete in the layout.

These shards are referenced by the registers of the position's own partition. The drive copied those rows before
it began to vote, and added the missing shards to its repair queue.

The previous drive deletes its shards once the position is complete (I32). In a handover it was the only source of rows,
and it may have a shard without its row, if neither that nor a hint has reached it. So the new drive finally goes
through the shards of the previous one, and looks up each that it does not have.

A body that is damaged beyond repair does not keep a position incomplete. Its shard moves as it is (I35).
"""

from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from functools import partial
from typing import NamedTuple

from cluster.base.errors import ClusterError, QuorumError, StaleBucketError, UnavailableError
from cluster.base.ids import NO_DATA_ID, DataId, DriveId, PartitionId, data_id_hlc
from cluster.drives.drive import ANSWERING, SHARD_MISSING, Drive, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.erasure.shard_format import ShardHeader
from cluster.healing.anti_entropy.missing_rows import find_missed_rows
from cluster.healing.references import find_queued_part
from cluster.healing.repair.damaged_body import DamagedBody, find_written_off
from cluster.healing.repair.undecodable import Survey
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.partitions import DriveRef, KeySpace, Position
from cluster.objects.context import StoreContext
from cluster.register.anti_entropy import (
    FindLacking,
    Lacking,
    ListMissingShards,
    ListShards,
    MissingShard,
    MissingShardPage,
)
from cluster.register.partitions import partition_of
from cluster.register.records import Part
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import (
    PositionRef,
    PositionStep,
    change_positions,
    completed,
    find_positions,
    position_at,
)
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.layout_drives import LayoutDrives

_SALVAGED_KEPT = 100_000  # further lost bodies are examined again in each step


class _Comparison(NamedTuple):
    """How far a new drive has gone through the shards of a previous drive."""

    # The positions that it covers, each with the epoch in which the new drive got it.
    positions: set[tuple[PositionRef, int]]
    # The new drive has or does not need all shards up to this one. It is None at the end.
    after: DataId | None


def incomplete_positions(layout: Layout, drive: DriveId) -> dict[PositionRef, Position]:
    """Returns the positions at which a drive votes alone but may still lack shards."""
    incomplete: dict[PositionRef, Position] = {}
    for target in find_positions(layout, drive):
        position = position_at(layout, target)
        if position.voting and not (position.data_complete or position.handover):
            incomplete[target] = position
    return incomplete


def _complete(layout: Layout, target: PositionRef, *, seen: Position) -> Position:
    """Returns a position as complete. Raises WrongStepError if it has changed drives since it was `seen`."""
    position = position_at(layout, target)
    if (position.drive, position.since) != (seen.drive, seen.since):
        raise WrongStepError(f"{target} has been assigned to another drive")
    return completed(layout, target)


def _has_lost_ranges(drive: HostedDrive) -> bool:
    """Returns whether the drive may have lost rows whose shards it has yet to queue."""
    return drive.lost_rows is None or bool(drive.lost_rows.losses().ranges)


def _make_header(shard: MissingShard, part: Part, target: PositionRef) -> ShardHeader:
    """Returns the header of the shard that a queued body, described by `part`, has at the position `target`."""
    return ShardHeader(
        data_id=part.data_id,
        owner=shard.owner,
        position=target.position,
        k=part.k,
        m=part.m,
        block=part.block,
        codec=part.codec,
    )


class Completion:
    """Tracks the new positions of one node's drives until they are complete. `step` must be called periodically."""

    def __init__(
        self,
        agreement: LayoutAgreement,
        context: StoreContext,
        layout_drives: LayoutDrives,
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
        may_be_lost: Callable[[DataId], bool],
    ) -> None:
        """`own` returns this node's drives, and `may_be_lost` whether the repair of a body may have failed."""
        self._agreement = agreement
        self._context = context
        self._registers = context.registers
        self._may_be_lost = may_be_lost
        # The lost bodies of which a drive has all that is left, with the epoch in which it got their position.
        self._salvaged: set[tuple[DataId, DriveId, int]] = set()
        self._layout_drives = layout_drives
        self._own = own
        self._settings = settings
        # The key is the new drive and the previous one.
        self._comparisons: dict[tuple[DriveId, DriveId], _Comparison] = {}

    async def step(self, unreferenced: Collection[DataId]) -> None:
        """Marks the positions as complete whose drives have all their shards now.

        No record refers to the bodies in `unreferenced`, so their shards are not required.
        """
        unreferenced = frozenset(unreferenced)
        layout = self._agreement.current
        steps: dict[PositionRef, PositionStep] = {}
        is_idle = True
        for drive in self._own().values():
            drive.exclude_unreferenced(unreferenced)
            positions = incomplete_positions(layout, drive.drive_id)
            if not positions:
                continue
            is_idle = False
            copier = Copier(self._registers, KeySpace.OBJECTS, self._settings)
            with suppress(ClusterError, DriveError):  # the next step tries again
                complete = await self._find_complete(copier, layout, drive, positions, unreferenced)
                for target in complete:
                    steps[target] = partial(_complete, seen=positions[target])
        if is_idle:
            self._comparisons.clear()
            self._salvaged.clear()
        # After a split, the keys that were searched under a partition's id may have been only a part of it.
        if steps and self._agreement.current.mask == layout.mask:
            with suppress(ClusterError):
                await self._agreement.propose(
                    self._registers, partial(change_positions, steps=steps)
                )

    async def _find_complete(
        self,
        copier: Copier,
        layout: Layout,
        drive: HostedDrive,
        positions: Mapping[PositionRef, Position],
        unreferenced: Collection[DataId],
    ) -> list[PositionRef]:
        """Returns those of the drive's incomplete `positions` for which it has all shards. Raises ClusterError.

        A drive does not know of every shard that it lacks. A row that it has missed leads to a reference check or to an
        entry in its repair queue, and a check leads to such an entry. So the questions are asked in that order, and the
        repair queue is read last.
        """
        if _has_lost_ranges(drive):
            return []
        candidates = {target.partition: target for target in positions}
        if any(position.was_handed_over for position in positions.values()):
            # This is asked twice, because a drive that is still copying shards need not search all hints.
            await self._discard_incomplete_candidates(copier, drive, candidates, unreferenced)
            peers = [peer for peer in copier.peers_of(drive.drive_id) if peer.state in ANSWERING]
            if not candidates or await find_missed_rows(copier, drive, peers):
                return []
            candidates = await self._compare_with_previous(copier, layout, drive, candidates)
        # An undecided reference check may yet add a shard to the repair queue.
        if drive.reference_checks is None or await drive.reference_checks.has_undecided():
            return []
        await self._discard_incomplete_candidates(copier, drive, candidates, unreferenced)
        return [] if _has_lost_ranges(drive) else list(candidates.values())

    async def _compare_with_previous(
        self,
        copier: Copier,
        layout: Layout,
        drive: HostedDrive,
        candidates: Mapping[PartitionId, PositionRef],
    ) -> dict[PartitionId, PositionRef]:
        """Returns the candidates whose previous drive is down, or has no needed shard that the new drive lacks.

        The comparison resumes where the last call has left it. It needs a read quorum of each partition to be up. These
        drives have just shown that they hold the current epoch, so no write that counts on a shard of the previous
        drive can be chosen any more. Raises ClusterError.
        """
        complete = dict(candidates)
        by_previous = dict[DriveRef, dict[PartitionId, PositionRef]]()
        for partition, target in candidates.items():
            position = position_at(layout, target)
            members = copier.registers.members_of(partition)
            if position.was_handed_over and position.previous is not None:
                by_previous.setdefault(position.previous, {})[partition] = target
                if members.electorate.read.is_lost(members.unable()):
                    return {}
        for previous, targets in by_previous.items():
            source = self._layout_drives.drive(previous)
            key = drive.drive_id, previous.drive
            wanted = {(target, position_at(layout, target).since) for target in targets.values()}
            after: DataId | None = NO_DATA_ID
            earlier = self._comparisons.get(key)
            if earlier is not None and wanted <= earlier.positions:
                after = earlier.after
            while after is not None and source.state in ANSWERING:
                request = ListShards(
                    after=after,
                    limit=self._settings.rows,
                    epoch=layout.epoch,
                    partitions=tuple(targets),
                )
                page = await copier.ask(source, request)
                if not isinstance(page, MissingShardPage):
                    raise UnavailableError("the previous drive does not answer")
                has_shard = partial(self._has_or_queues, copier, layout, drive, targets)
                missing = await for_each(page.repairs, self._settings.at_once, has_shard)
                if missing:
                    for partition in targets:
                        del complete[partition]
                    break
                after = page.next
                self._comparisons[key] = _Comparison(wanted, after)
        return complete

    async def _has_or_queues(
        self,
        copier: Copier,
        layout: Layout,
        drive: HostedDrive,
        targets: Mapping[PartitionId, PositionRef],
        shard: MissingShard,
    ) -> bool:
        """Returns True if the new `drive` has a shard that the previous drive has listed, or does not need it.

        Otherwise the drive gets the shard's record, and queues the shard for repair. `targets` has the position that
        the drive has taken over in each partition.
        """
        target = targets.get(partition_of(layout.mask, shard.owner))
        try:
            if target is None or await drive.stat_shard(shard.data_id, target.position) is not None:
                return True
            part = await find_queued_part(self._registers, shard)
        except StaleBucketError:  # background work gets this only for deleted buckets
            return True
        except QuorumError, DriveError:
            return target is not None and await self._leave_behind(copier, layout, target, shard)
        if part is None or await self._is_excused(drive, target, shard):
            return True
        await copier.install_chosen(drive, shard.owner)
        drive.report_bad_shard(_make_header(shard, part, target), SHARD_MISSING)
        return False

    async def _leave_behind(
        self, copier: Copier, layout: Layout, target: PositionRef, shard: MissingShard
    ) -> bool:
        """Returns whether a shard whose record cannot be read may stay behind on the previous drive.

        It may if every copy of the record is corrupt, and the previous drive knows the shard as damaged, so that it
        will set the file aside instead of deleting it. If the drive does not know that yet, it is told for the next
        call.
        """
        previous = position_at(layout, target).previous
        if previous is None or not await copier.is_record_lost(shard.owner):
            return False
        source = self._layout_drives.drive(previous)
        code = layout.code
        header = ShardHeader(
            data_id=shard.data_id,
            owner=shard.owner,
            position=target.position,
            k=code.k,
            m=code.m,
            block=layout.block,
            codec=layout.codec,
        )
        reply = await copier.ask(source, FindLacking(data=[shard.data_id], epoch=layout.epoch))
        if isinstance(reply, Lacking) and reply.data:
            return True
        source.report_bad_shard(header, "every copy of its record is corrupt")
        return False

    async def _discard_incomplete_candidates(
        self,
        copier: Copier,
        drive: Drive,
        candidates: dict[PartitionId, PositionRef],
        unreferenced: Collection[DataId],
    ) -> None:
        """Removes each partition from `candidates` that has a required shard in the drive's repair queue.

        Raises ClusterError.
        """
        after: DataId | None = NO_DATA_ID
        while candidates and after is not None:
            request = ListMissingShards(
                after=after,
                limit=self._settings.rows,
                epoch=copier.epoch,
                key_space=copier.key_space,
            )
            page = await copier.ask(drive, request)
            if not isinstance(page, MissingShardPage):
                raise UnavailableError("the drive does not answer")
            for repair in page.repairs:
                partition = copier.locate(repair.owner)
                is_wanted = partition in candidates and repair.data_id not in unreferenced
                if is_wanted and not await self._is_excused(drive, candidates[partition], repair):
                    del candidates[partition]
            after = page.next

    async def _is_excused(self, drive: Drive, target: PositionRef, shard: MissingShard) -> bool:
        """Returns whether a position can be complete without this shard, because its body is lost anyway.

        An error counts as no, so that it holds up only this position.
        """
        with suppress(ClusterError, DriveError):
            await drive.stat_shard(shard.data_id, target.position)  # raises for an unverified file
            if await self._is_lost_for_good(target.partition, shard):
                return True
            return await self._salvage(drive, target, shard)
        return False

    async def _salvage(self, drive: Drive, target: PositionRef, shard: MissingShard) -> bool:
        """Returns whether a body is beyond repair. If so, the drive first gets the intact blocks of its shard."""
        layout = self._agreement.current
        key = shard.data_id, drive.drive_id, position_at(layout, target).since
        if key in self._salvaged:
            return True
        if not self._may_be_lost(shard.data_id):
            return False
        part = await find_queued_part(self._registers, shard)
        if part is None or target.position >= part.k + part.m:
            return False
        written_off = find_written_off(layout, self._layout_drives.find_dropped())
        body = DamagedBody(self._context, shard.owner, part, written_off)
        if not await body.is_lost():
            return False
        await body.move_shard(_make_header(shard, part, target), drive)
        if len(self._salvaged) < _SALVAGED_KEPT:
            self._salvaged.add(key)
        return True

    async def _is_lost_for_good(self, partition: PartitionId, repair: MissingShard) -> bool:
        """Returns whether a forced recovery left a body with too few shards. Raises ClusterError if a drive is down.

        Drives that it has given up never return. Such a body must not keep the position incomplete, because object lock
        may prevent its deletion. A body is never considered lost if it was written after the recovery, or if the shards
        on temporarily absent former drives could complete it.
        """
        layout = self._agreement.current
        if layout.recovery is None or data_id_hlc(repair.data_id) > layout.recovery.floor_ms:
            return False
        positions = layout.partition(partition).positions
        holders = {position.drive for position in positions if position.recovery != "lost"}
        former = {
            number: position.previous.drive
            for number, position in enumerate(positions)
            if position.previous
        }
        down = self._layout_drives.find_down()
        holders |= set(former.values()) - down
        may_return = down - self._layout_drives.find_dropped()
        absent_positions = [
            number for number, former_drive in former.items() if former_drive in may_return
        ]
        survey = Survey(self._registers, layout, self._layout_drives, holders)
        return await survey.is_lost(repair, absent_positions)
