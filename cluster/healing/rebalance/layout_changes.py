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


class Rebuild(msgspec.Struct, frozen=True):
    """A position whose new drive is still copying its rows. It needs the rows of `needed` of its `sources`."""

    target: PositionRef
    drive: DriveRef
    since: int  # the epoch in which it began
    sources: Mapping[DriveRef, int]  # each with the epoch in which it began to vote
    needed: int


def rebuilds_of(layout: Layout, node: NodeId) -> list[Rebuild]:
    """Lists the positions that are being rebuilt on a node's drives, handed over to them, or resized."""
    found = []
    for partition in layout.partitions if layout.code_change is not None else ():
        for number in resize.list_receivers(partition):
            if partition.resize is not None and partition.positions[number].node == node:
                refs, needed = resize.find_sources(partition, number)
                target = PositionRef(partition.id, number)
                drive = partition.positions[number].ref
                found.append(
                    Rebuild(target, drive, partition.resize.since, dict.fromkeys(refs, 0), needed)
                )
    for target, position in list_moving(layout):
        learner = position.learner
        if position.handover == "copying" and learner is not None and learner.node == node:
            found.append(Rebuild(target, learner, position.handover_since, {position.ref: 0}, 1))
        elif not position.voting and position.node == node and position.recovery != "lost":
            sources, needed = _find_sources(layout.partition(target.partition), target.position)
            found.append(Rebuild(target, position.ref, position.since, sources, needed))
    return found


def _find_sources(partition: Partition, number: int) -> tuple[dict[DriveRef, int], int]:
    position = partition.positions[number]
    # A refilling drive is a source from the epoch in which it got its position.
    since = {one.ref: max(one.since, one.vote_since) for one in partition.positions}
    if position.recovery:
        refs, needed = refill_sources(partition, number)
    else:
        refs = [other.ref for other in partition.positions if other.voting]
        refs += [] if position.previous is None else [position.previous]
        needed = Quorum(len(partition.positions)).read
    return {ref: since.get(ref, 0) for ref in refs}, needed


def _give_vote(
    layout: Layout, target: PositionRef, *, rebuild: Rebuild, evidence: Evidence
) -> Position:
    position = position_at(layout, target)
    if layout.partition(target.partition).resize is not None:
        return resize.copied(layout, target, rebuild.since, evidence.synced[rebuild.drive.drive])
    if position.handover:
        return switched(layout, target, rebuild.since, evidence.synced[rebuild.drive.drive])
    if position.since != rebuild.since:
        raise WrongStepError(f"{target} has been assigned to another drive")
    return activated(layout, target, evidence)


def _drives_of(layout: Layout, target: PositionRef) -> list[DriveRef]:
    positions = layout.partition(target.partition).positions
    return [ref for one in positions for ref in (one.ref, one.previous) if ref is not None]


def system_change_leader(layout: Layout, is_routable: Callable[[NodeId], bool]) -> NodeId | None:
    """Returns the node that drives a change of the system set, or None if there is no change or no such node."""
    refs = layout.system_next or (layout.system if layout.system_previous else ())
    nodes = list(dict.fromkeys(ref.node for ref in refs))
    return next((node for node in nodes if is_routable(node)), None)


class LayoutChanger:
    """Advances layout changes from one node. `step` must be called after every change, and periodically."""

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
        self._progress: dict[tuple[DriveId, KeySpace, int], SyncProgress] = {}

    @property
    def copied_pages(self) -> int:
        """The number of pages of rows that have been copied for the changes in progress."""
        return sum(progress.pages for progress in self._progress.values())

    async def step(self) -> None:
        """Advances every change for which this node is responsible, as far as is possible now."""
        layout = self._agreement.current
        with suppress(ClusterError):  # too early, or no quorum now: the next step tries again
            await self._rebuild_all(layout)
        if system_change_leader(layout, self._is_routable) == self._me:
            with suppress(ClusterError):
                await self._change_system_set(layout)
        is_over = not (layout.system_next or layout.system_previous)
        if self._agreement.current is layout and is_over and not rebuilds_of(layout, self._me):
            self._progress.clear()

    # -- a position

    async def _rebuild_all(self, layout: Layout) -> None:
        """Copies some rows to each drive, and lets all positions that have enough take their next step in one epoch."""
        groups: dict[tuple[DriveRef, KeySpace, int], list[Rebuild]] = {}
        for one in rebuilds_of(layout, self._me):
            groups.setdefault((one.drive, KeySpace.of(one.target.partition), one.since), []).append(
                one
            )
        ready: list[tuple[Rebuild, set[DriveId]]] = []
        for rebuilds in groups.values():
            with suppress(ClusterError):
                ready += await self._rebuild(layout, rebuilds)
        if not ready:
            return
        sources = {ref for rebuild, _ in ready for ref in _drives_of(layout, rebuild.target)}
        epochs = await self._ask_epochs(layout, sources)
        gone = self._layout_drives.find_dropped()
        steps = {
            one.target: partial(
                _give_vote,
                rebuild=one,
                evidence=Evidence(epochs=epochs, synced={one.drive.drive: synced}, gone=gone),
            )
            for one, synced in ready
        }
        await self._agreement.propose(self._registers, partial(change_positions, steps=steps))

    async def _rebuild(
        self, layout: Layout, rebuilds: Sequence[Rebuild]
    ) -> list[tuple[Rebuild, set[DriveId]]]:
        """Continues the sync of positions that one drive got together, and returns those that have enough sources."""
        drive = self._layout_drives.drive(rebuilds[0].drive)
        key_space = KeySpace.of(rebuilds[0].target.partition)
        since = rebuilds[0].since
        report = await Copier(self._registers, key_space, self._settings).ask(
            drive, ReadHoldings(epoch=layout.epoch)
        )
        if not isinstance(report, HoldingsReport):
            return []
        if any(one.target.partition in report.stale for one in rebuilds):
            return []  # the rows of an earlier stay are not deleted yet (I31)
        if SYSTEM in report.stale and any(
            one.target.partition == layout.system_set for one in rebuilds
        ):
            return []
        copied = await self._resume_sync(layout, key_space, drive, rebuilds, since)
        ready = []
        for one in rebuilds:
            synced = copied & {ref.drive for ref in one.sources}
            if one.target.partition == layout.system_set:
                synced &= await self._resume_sync(layout, KeySpace.SYSTEM, drive, [one], since)
            if len(synced) >= one.needed:
                ready.append((one, synced))
        return ready

    async def _resume_sync(
        self,
        layout: Layout,
        key_space: KeySpace,
        drive: Drive,
        rebuilds: Sequence[Rebuild],
        since: int,
    ) -> set[DriveId]:
        """Like `_sync` for a drive of this node, which stores the progress, so that a restart does not undo it."""
        key = (drive.drive_id, key_space, since)
        hosted = self._own().get(drive.drive_id)
        checkpoints = None if hosted is None else hosted.sync_checkpoints
        if checkpoints is None:
            raise UnavailableError("the drive is out of service")
        if key not in self._progress:
            self._progress[key] = await self._load_progress(checkpoints, key_space, since)
        progress = self._progress[key]
        sources = tuple(dict.fromkeys(ref for one in rebuilds for ref in one.sources))
        for ref in sources if key_space is KeySpace.OBJECTS else ():
            served = [one for one in rebuilds if ref in one.sources]
            partitions = [one.target.partition for one in served]
            progress.request_from(ref.drive, partitions, max(one.sources[ref] for one in served))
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
        with suppress(DriveError), trio.move_on_after(self._settings.round_seconds):
            saved = await checkpoints.load(key_space, since)
            return SyncProgress(since, dict(saved.cursors), set(saved.synced), dict(saved.voted))
        raise UnavailableError("the drive's index cannot be read")

    async def _sync(
        self, key_space: KeySpace, drive: Drive, sources: tuple[DriveRef, ...], since: int
    ) -> set[DriveId]:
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
        if layout.system_previous:
            evidence = await self._ask_floors(layout, (*layout.system_previous, *layout.system))
        else:
            evidence = await self._sync_system_set(layout)
        step = finish_system_change if layout.system_previous else switch_system_set
        await self._agreement.propose(self._registers, lambda now: step(now, evidence))

    async def _sync_system_set(self, layout: Layout) -> Evidence:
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
            reply = await copier.ask(
                self._layout_drives.drive(ref), ListMissing(limit=1, epoch=layout.epoch)
            )
            if isinstance(reply, StaleEpoch):
                epochs[ref.drive] = reply.epoch
            elif isinstance(reply, MissingRows):
                epochs[ref.drive] = layout.epoch

        await for_each(sorted(drives, key=attrgetter("drive")), self._settings.at_once, ask)
        return epochs
