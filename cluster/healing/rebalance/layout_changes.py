"""Completes layout changes automatically: moves positions, rebuilds drives and replaces the system set.

A position is moved and rebuilt by the node of its new drive. The system set is changed by the first reachable node that
hosts one of its new drives. It is safe for two nodes to do the same work, because every step is a compare-and-set on
the layout register that rechecks its evidence.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress

import msgspec
import trio

from cluster.base.errors import ClusterError, UnavailableError
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import ANSWERING, Drive, DriveError
from cluster.drives.hosted_drive import HostedDrive
from cluster.drives.layout_drives import LayoutDrives
from cluster.drives.rows.sync_checkpoints import SyncCheckpoint, SyncCheckpoints
from cluster.healing.anti_entropy.full_sync import SyncProgress, sync
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings
from cluster.layout.document import SYSTEM, DriveRef, Layout, Position
from cluster.layout.quorum import Quorum
from cluster.metadata.table import Table
from cluster.register.anti_entropy import ListMissing, MissingRows
from cluster.register.messages import StaleEpoch
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.moves import continue_move
from cluster.topology.changes.positions import Evidence, PositionRef, activate, position_at
from cluster.topology.changes.refilling import refill_sources
from cluster.topology.changes.system_set import finish_system_change, switch_system_set

PAGES = 8  # copied per drive and step; bounds how long other drives and newer layouts wait


class Rebuild(msgspec.Struct, frozen=True):
    """A position whose drive is still copying its rows. It needs the rows of `needed` of its `sources`."""

    target: PositionRef
    position: Position
    sources: tuple[DriveRef, ...]
    needed: int


def rebuilds_of(layout: Layout, node: NodeId) -> list[Rebuild]:
    """Lists the positions that are being rebuilt on a node's drives."""
    found = []
    for erasure_set in layout.sets:
        for number, position in enumerate(erasure_set.positions):
            if position.voting or position.node != node or position.recovery == "lost":
                continue
            target = PositionRef(erasure_set.set_id, number)
            if position.recovery:
                sources, needed = refill_sources(erasure_set, number)
                found.append(Rebuild(target, position, tuple(sources), needed))
                continue
            sources = [other.ref for other in erasure_set.positions if other.voting]
            if position.previous is not None:
                sources.append(position.previous)
            needed = Quorum(len(erasure_set.positions)).read
            found.append(Rebuild(target, position, tuple(sources), needed))
    return found


def moves_to(layout: Layout, node: NodeId) -> list[PositionRef]:
    """Lists the positions that are being moved to a node's drives."""
    return [
        PositionRef(erasure_set.set_id, number)
        for erasure_set in layout.sets
        for number, position in enumerate(erasure_set.positions)
        if position.learner is not None and position.learner.node == node
    ]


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
        table: Table,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
    ) -> None:
        self._me, self._agreement, self._table = me, agreement, table
        self._layout_drives, self._is_routable = layout_drives, is_routable
        self._own, self._settings = own, settings
        self._progress: dict[tuple[DriveId, int, int], SyncProgress] = {}  # drive, set, since

    @property
    def copied_pages(self) -> int:
        """The number of pages of rows that have been copied for the changes in progress."""
        return sum(progress.pages for progress in self._progress.values())

    async def step(self) -> None:
        """Advances every change for which this node is responsible, as far as is possible now."""
        layout = self._agreement.current
        for target in moves_to(layout, self._me):
            with suppress(ClusterError):  # it has to wait for another change, or for a quorum
                await self._move(layout, target)
        for rebuild in rebuilds_of(layout, self._me):
            with suppress(ClusterError):  # too early, or no quorum now: the next step tries again
                await self._rebuild(layout, rebuild)
        if system_change_leader(layout, self._is_routable) == self._me:
            with suppress(ClusterError):
                await self._change_system_set(layout)
        is_over = not (layout.system_next or layout.system_previous)
        if self._agreement.current is layout and is_over and not rebuilds_of(layout, self._me):
            self._progress.clear()

    # -- a position

    async def _move(self, layout: Layout, target: PositionRef) -> None:
        learner = position_at(layout, target).learner
        assert learner is not None
        if self._layout_drives.drive(learner).state in ANSWERING:
            down = self._layout_drives.find_down()
            await self._agreement.propose(self._table, lambda now: continue_move(now, target, down))

    async def _rebuild(self, layout: Layout, rebuild: Rebuild) -> None:
        target, position = rebuild.target, rebuild.position
        drive = self._layout_drives.drive(position.ref)
        sets = [target.set_id]
        if layout.system_set == target.set_id:
            sets.append(SYSTEM)
        synced = {ref.drive for ref in rebuild.sources}
        for set_id in sets:
            synced &= await self._resume_sync(set_id, drive, rebuild.sources, position.since)
        if len(synced) < rebuild.needed:
            return
        evidence = Evidence(
            epochs=await self._ask_epochs(layout),
            synced={position.drive: synced},
            gone=self._layout_drives.find_dropped(),
        )
        await self._agreement.propose(self._table, lambda now: activate(now, target, evidence))

    async def _resume_sync(
        self, set_id: int, drive: Drive, sources: tuple[DriveRef, ...], since: int
    ) -> set[DriveId]:
        """Like `_sync` for a drive of this node, which stores the progress, so that a restart does not undo it."""
        key, hosted = (drive.drive_id, set_id, since), self._own().get(drive.drive_id)
        checkpoints = None if hosted is None else hosted.sync_checkpoints
        if checkpoints is None:
            raise UnavailableError("the drive is out of service")
        if key not in self._progress:
            self._progress[key] = await self._load_progress(checkpoints, set_id, since)
        progress = self._progress[key]
        pages, synced = progress.pages, await self._sync(set_id, drive, sources, since)
        if progress.pages > pages:
            checkpoints.save(set_id, SyncCheckpoint(since, progress.cursors, tuple(sorted(synced))))
        return synced

    async def _load_progress(
        self, checkpoints: SyncCheckpoints, set_id: int, since: int
    ) -> SyncProgress:
        with suppress(DriveError), trio.move_on_after(self._settings.round_seconds):
            saved = await checkpoints.load(set_id, since)
            return SyncProgress(since, dict(saved.cursors), set(saved.synced))
        raise UnavailableError("the drive's index cannot be read")

    async def _sync(
        self, set_id: int, drive: Drive, sources: tuple[DriveRef, ...], since: int
    ) -> set[DriveId]:
        key = (drive.drive_id, set_id, since)
        progress = self._progress.setdefault(key, SyncProgress(since))
        copier = Copier(self._table, set_id, self._settings)
        source_drives = [
            self._layout_drives.drive(ref) for ref in sources if ref.drive != drive.drive_id
        ]
        await sync(copier, drive, source_drives, progress, pages=PAGES)
        return progress.synced

    # -- the system set

    async def _change_system_set(self, layout: Layout) -> None:
        old, new, step = layout.system_drives, layout.system_next, switch_system_set
        if layout.system_previous:
            old, new, step = layout.system_previous, layout.system, finish_system_change
        synced: dict[DriveId, set[DriveId]] = {}
        for ref in new:
            drive = self._layout_drives.drive(ref)
            synced[ref.drive] = await self._sync(SYSTEM, drive, old, layout.system_since)
        evidence = Evidence(
            epochs=await self._ask_epochs(layout),
            synced=synced,
            gone=self._layout_drives.find_dropped(),
        )
        await self._agreement.propose(self._table, lambda now: step(now, evidence))

    # -- evidence

    async def _ask_epochs(self, layout: Layout) -> Mapping[DriveId, int]:
        """Returns the layout epoch that each responding drive has stored durably."""
        copier = Copier(self._table, SYSTEM, self._settings)
        epochs: dict[DriveId, int] = {}

        async def ask(ref: DriveRef) -> bool:
            reply = await copier.ask(
                self._layout_drives.drive(ref), ListMissing(limit=1, epoch=layout.epoch)
            )
            if isinstance(reply, StaleEpoch):
                epochs[ref.drive] = reply.epoch
            elif isinstance(reply, MissingRows):
                epochs[ref.drive] = layout.epoch
            return True

        await for_each(layout.all_drives(), self._settings.at_once, ask)
        return epochs
