"""Copies rows to the drives that get positions or the system registers, and gives these drives their votes.

A position is filled by the node of its new drive. The system set is changed by the first reachable node that hosts one
of its new drives. It is safe for two nodes to do the same work, because every step is a compare-and-set on the layout
register that rechecks its evidence.
"""

from collections.abc import Callable, Collection, Mapping, Sequence
from contextlib import suppress
from functools import partial
from operator import attrgetter

import msgspec
import trio

from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import Drive, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.sync_checkpoints import SyncCheckpoint, SyncCheckpoints
from cluster.healing.anti_entropy.full_sync import SyncProgress, sync
from cluster.healing.rebalance.inventory import ask_holdings
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, KeySpace, Partition, Position
from cluster.layout.quorum import Quorum
from cluster.metadata.register_client import RegisterClient
from cluster.register.anti_entropy import HoldingsReport, ListMissing, MissingRows, ReadHoldings
from cluster.register.messages import StaleEpoch
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes import resize
from cluster.topology.changes.handover import switched
from cluster.topology.changes.positions import (
    Evidence,
    PositionRef,
    activated,
    change_positions,
    list_moving,
    position_at,
)
from cluster.topology.changes.refilling import refill_sources
from cluster.topology.changes.refusals import WrongStepError
from cluster.topology.changes.system_set import finish_system_change, switch_system_set
from cluster.topology.layout_drives import LayoutDrives

PAGES = 8  # copied per drive and step; bounds how long other drives and newer layouts wait


class RowCopy(msgspec.Struct, frozen=True):
    """The copying of a position's rows to its new drive, for a handover, a rebuild or a resize.

    It is done when the drive has the rows of `needed` of its `sources`.
    """

    target: PositionRef
    drive: DriveRef
    since: int  # the epoch in which it began
    sources: Mapping[DriveRef, int]  # each with the epoch in which it began to vote
    needed: int


def row_copies_of(layout: Layout, node: NodeId) -> list[RowCopy]:
    """Lists the positions that are being rebuilt on a node's drives, handed over to them, or resized."""
    row_copies = _list_resizes(layout, node)
    for target, position in list_moving(layout):
        learner = position.learner
        if position.handover == "copying" and learner is not None and learner.node == node:
            row_copies.append(
                RowCopy(target, learner, position.handover_since, {position.ref: 0}, 1)
            )
        elif not position.voting and position.node == node and position.recovery != "lost":
            sources, needed = _find_sources(layout.partition(target.partition), target.position)
            row_copies.append(RowCopy(target, position.ref, position.since, sources, needed))
    return row_copies


def _list_resizes(layout: Layout, node: NodeId) -> list[RowCopy]:
    """Lists the positions on a node's drives that need rows because a change of the code resizes their partition."""
    if layout.code_change is None:
        return []
    row_copies = []
    for partition in layout.partitions:
        for number in resize.list_receivers(partition):
            position = partition.positions[number]
            if partition.resize is not None and position.node == node:
                refs, needed = resize.find_sources(partition, number)
                target = PositionRef(partition.id, number)
                sources = dict.fromkeys(refs, 0)
                row_copies.append(
                    RowCopy(target, position.ref, partition.resize.since, sources, needed)
                )
    return row_copies


def _find_sources(partition: Partition, number: int) -> tuple[dict[DriveRef, int], int]:
    """Returns `RowCopy.sources` and `RowCopy.needed` for a position that is rebuilt without a handover."""
    position = partition.positions[number]
    # A refilling drive is a source from the epoch in which it got its position.
    since = {member.ref: max(member.since, member.vote_since) for member in partition.positions}
    if position.recovery:
        refs, needed = refill_sources(partition, number)
    else:
        refs = [other.ref for other in partition.positions if other.voting]
        if position.previous is not None:
            refs.append(position.previous)
        needed = Quorum(len(partition.positions)).read
    return {ref: since.get(ref, 0) for ref in refs}, needed


def _give_vote(
    layout: Layout, target: PositionRef, *, row_copy: RowCopy, evidence: Evidence
) -> Position:
    """Returns a position after the step that follows the copying of its rows.

    `layout` may be newer than the one in which the copying began. Raises ConfigError if the step is not allowed in it.
    """
    position = position_at(layout, target)
    if layout.partition(target.partition).resize is not None:
        return resize.copied(layout, target, row_copy.since, evidence.synced[row_copy.drive.drive])
    if position.handover:
        return switched(layout, target, row_copy.since, evidence.synced[row_copy.drive.drive])
    if position.since != row_copy.since:
        raise WrongStepError(f"{target} has been assigned to another drive")
    return activated(layout, target, evidence)


def _drives_of(layout: Layout, target: PositionRef) -> list[DriveRef]:
    """Returns the present and the previous drives of the positions in the partition of `target`."""
    positions = layout.partition(target.partition).positions
    return [
        ref
        for position in positions
        for ref in (position.ref, position.previous)
        if ref is not None
    ]


def system_change_leader(layout: Layout, is_routable: Callable[[NodeId], bool]) -> NodeId | None:
    """Returns the node that drives a change of the system set, or None if there is no change or no such node."""
    if not layout.system_next and not layout.system_previous:
        return None
    new_drives = layout.system_next or layout.system
    nodes = dict.fromkeys(ref.node for ref in new_drives)
    return next((node for node in nodes if is_routable(node)), None)


class LayoutChanger:
    """Does one node's share of the layout changes that the rebalancer or an operator has begun.

    A new drive may vote only when it has the rows that were written before it got its position. Each `step` reads from
    the layout which of this node's drives are waiting for that, and copies up to `PAGES` pages of rows to each. For
    those that have the rows of enough sources, it proposes the next epoch, in which they vote. The proposal carries
    evidence: which sources were copied, and which epoch each drive has stored. Shards are left to shard repair.

    A change of the system set takes two proposals. The first switches to the new drives when they have the rows, and
    the second releases the previous drives.

    `step` must be called after every change of the layout, and periodically while it `has_work`.
    """

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        registers: RegisterClient,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
    ) -> None:
        self._me = me
        self._agreement = agreement
        self._registers = registers
        self._layout_drives = layout_drives
        self._is_routable = is_routable
        self._own = own
        self._settings = settings
        # By the receiving drive, the key space, and the epoch in which the change began.
        self._progress: dict[tuple[DriveId, KeySpace, int], SyncProgress] = {}

    @property
    def copied_pages(self) -> int:
        """The number of pages of rows that have been copied for the changes in progress."""
        return sum(progress.pages for progress in self._progress.values())

    @property
    def has_work(self) -> bool:
        """Whether `step` may have anything to do before the layout changes."""
        layout = self._agreement.current
        is_system_set_moving = layout.system_next or layout.system_previous
        return bool(is_system_set_moving or self._progress or row_copies_of(layout, self._me))

    async def step(self) -> None:
        """Advances every change for which this node is responsible. What fails is left to the next call."""
        layout = self._agreement.current
        with suppress(ClusterError):  # too early, or no quorum now: the next step tries again
            await self._advance_row_copies(layout)
        if system_change_leader(layout, self._is_routable) == self._me:
            with suppress(ClusterError):
                await self._change_system_set(layout)
        is_over = not (layout.system_next or layout.system_previous)
        if self._agreement.current is layout and is_over and not row_copies_of(layout, self._me):
            self._progress.clear()

    # -- a position

    async def _advance_row_copies(self, layout: Layout) -> None:
        """Copies some rows to each drive, and lets all positions that have enough take their next step in one epoch."""
        groups: dict[tuple[DriveRef, KeySpace, int], list[RowCopy]] = {}
        # The positions that a drive got in one epoch are copied together, in one pass over each source.
        for row_copy in row_copies_of(layout, self._me):
            key = (row_copy.drive, KeySpace.of(row_copy.target.partition), row_copy.since)
            groups.setdefault(key, []).append(row_copy)
        ready: list[tuple[RowCopy, set[DriveId]]] = []
        for row_copies in groups.values():
            with suppress(ClusterError):
                ready += await self._copy_rows(layout, row_copies)
        if not ready:
            return
        sources = {ref for row_copy, _ in ready for ref in _drives_of(layout, row_copy.target)}
        epochs = await self._ask_epochs(layout, sources)
        gone = self._layout_drives.find_dropped()
        steps = {
            row_copy.target: partial(
                _give_vote,
                row_copy=row_copy,
                evidence=Evidence(epochs=epochs, synced={row_copy.drive.drive: synced}, gone=gone),
            )
            for row_copy, synced in ready
        }
        await self._agreement.propose(self._registers, partial(change_positions, steps=steps))

    async def _copy_rows(
        self, layout: Layout, row_copies: Sequence[RowCopy]
    ) -> list[tuple[RowCopy, set[DriveId]]]:
        """Continues to copy rows for positions that one drive got in the same epoch.

        Returns those that now have the rows of enough sources, each with the sources that were copied completely.
        """
        drive = self._layout_drives.drive(row_copies[0].drive)
        key_space = KeySpace.of(row_copies[0].target.partition)
        since = row_copies[0].since
        copier = Copier(self._registers, key_space, self._settings)
        report = await copier.ask(drive, ReadHoldings(epoch=layout.epoch))
        if not isinstance(report, HoldingsReport):
            return []
        partitions = {row_copy.target.partition for row_copy in row_copies}
        if layout.system_set in partitions:
            partitions.add(SYSTEM)  # the system registers move with this partition
        # The drive must first delete the rows from an earlier stay, or deleted objects could come back (I31).
        if not partitions.isdisjoint(report.stale):
            return []
        copied = await self._resume_sync(layout, key_space, drive, row_copies, since)
        ready = []
        for row_copy in row_copies:
            synced = copied & {ref.drive for ref in row_copy.sources}
            if row_copy.target.partition == layout.system_set:
                synced &= await self._resume_sync(layout, KeySpace.SYSTEM, drive, [row_copy], since)
            if len(synced) >= row_copy.needed:
                ready.append((row_copy, synced))
        return ready

    async def _resume_sync(
        self,
        layout: Layout,
        key_space: KeySpace,
        drive: Drive,
        row_copies: Sequence[RowCopy],
        since: int,
    ) -> set[DriveId]:
        """Copies the next pages of rows to a drive of this node, and returns the sources that are copied completely.

        Unlike `_sync`, it stores the progress on the drive, so that a restart does not undo it. `since` is the epoch in
        which the `row_copies` began. Raises UnavailableError if the drive is out of service.
        """
        key = (drive.drive_id, key_space, since)
        hosted = self._own().get(drive.drive_id)
        checkpoints = None if hosted is None else hosted.sync_checkpoints
        if checkpoints is None:
            raise UnavailableError("the drive is out of service")
        if key not in self._progress:
            self._progress[key] = await self._load_progress(checkpoints, key_space, since)
        progress = self._progress[key]
        sources = tuple(dict.fromkeys(ref for row_copy in row_copies for ref in row_copy.sources))
        if key_space is KeySpace.OBJECTS:
            for ref in sources:
                served = [row_copy for row_copy in row_copies if ref in row_copy.sources]
                partitions = [row_copy.target.partition for row_copy in served]
                votes_since = max(row_copy.sources[ref] for row_copy in served)
                progress.request_from(ref.drive, partitions, votes_since)
        progress.mask = layout.mask
        pages = progress.pages
        synced = await self._sync(key_space, drive, sources, since)
        if progress.pages > pages:
            saved = SyncCheckpoint(
                since, dict(progress.cursors), tuple(sorted(synced)), dict(progress.voted)
            )
            checkpoints.save(key_space, saved)
        return set(synced)

    async def _load_progress(
        self, checkpoints: SyncCheckpoints, key_space: KeySpace, since: int
    ) -> SyncProgress:
        """Returns the stored progress of the sync that began in the epoch `since`. Raises UnavailableError."""
        with suppress(DriveError), trio.move_on_after(self._settings.round_seconds):
            saved = await checkpoints.load(key_space, since)
            return SyncProgress(since, dict(saved.cursors), set(saved.synced), dict(saved.voted))
        raise UnavailableError("the drive's index cannot be read")

    async def _sync(
        self, key_space: KeySpace, drive: Drive, sources: tuple[DriveRef, ...], since: int
    ) -> set[DriveId]:
        """Copies the next pages of rows to a drive, and returns the sources that have been copied completely.

        The progress is kept only in memory, so the copy begins again after a restart.
        """
        key = (drive.drive_id, key_space, since)
        progress = self._progress.setdefault(key, SyncProgress(since))
        copier = Copier(self._registers, key_space, self._settings)
        source_drives = [
            self._layout_drives.drive(ref) for ref in sources if ref.drive != drive.drive_id
        ]
        await sync(copier, drive, source_drives, progress, pages=PAGES)
        return progress.synced

    # -- the system set

    async def _change_system_set(self, layout: Layout) -> None:
        """Proposes the next step of the system set's change. Raises ClusterError if the evidence is insufficient."""
        if layout.system_previous:
            evidence = await self._ask_floors(layout, (*layout.system_previous, *layout.system))
            step = finish_system_change
        else:
            evidence = await self._sync_system_set(layout)
            step = switch_system_set
        await self._agreement.propose(self._registers, lambda current: step(current, evidence))

    async def _sync_system_set(self, layout: Layout) -> Evidence:
        """Copies the next pages of system rows to each new system drive, and returns the evidence for the switch."""
        old = layout.system_drives
        synced: dict[DriveId, set[DriveId]] = {}
        for ref in layout.system_next:
            drive = self._layout_drives.drive(ref)
            synced[ref.drive] = await self._sync(KeySpace.SYSTEM, drive, old, layout.system_since)
        return Evidence(
            epochs=await self._ask_epochs(layout, layout.all_drives()),
            synced=synced,
            gone=self._layout_drives.find_dropped(),
        )

    # -- evidence

    async def _ask_floors(self, layout: Layout, refs: Sequence[DriveRef]) -> Evidence:
        """Asks for the ballot floors of the drives, through which their promises pass to the new system set."""
        drives = [self._layout_drives.drive(ref) for ref in dict.fromkeys(refs)]
        reports = await ask_holdings(self._registers, drives, layout.epoch)
        return Evidence(
            epochs=dict.fromkeys(reports, layout.epoch),
            floors={drive: report.floor_ms for drive, report in reports.items()},
            gone=self._layout_drives.find_dropped(),
        )

    async def _ask_epochs(
        self, layout: Layout, drives: Collection[DriveRef]
    ) -> Mapping[DriveId, int]:
        """Returns the layout epoch that each of these drives, if it responds, has stored durably."""
        copier = Copier(self._registers, KeySpace.SYSTEM, self._settings)
        epochs: dict[DriveId, int] = {}

        async def ask(ref: DriveRef) -> None:
            # Any request would do. A drive answers it only in its own epoch, and otherwise names that epoch.
            reply = await copier.ask(
                self._layout_drives.drive(ref), ListMissing(limit=1, epoch=layout.epoch)
            )
            if isinstance(reply, StaleEpoch):
                epochs[ref.drive] = reply.epoch
            elif isinstance(reply, MissingRows):
                epochs[ref.drive] = layout.epoch

        await for_each(sorted(drives, key=attrgetter("drive")), self._settings.at_once, ask)
        return epochs
