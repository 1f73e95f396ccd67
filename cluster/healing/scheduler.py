"""Runs the background work of a node's drives, with one loop for each kind of work.

Each loop runs bounded rounds with delays between them, because background work must not slow down client requests.
A loop that has no work rests until there is activity (see cluster.base.activity).
"""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch, ClusterCondition
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, NodeId, RowKey
from cluster.base.supervision import keep_all_running
from cluster.drives.drive import VOTING, Drive, DriveError
from cluster.drives.throttle import Priority, Throttle
from cluster.engine.hosted_drive import HostedDrive
from cluster.healing.anti_entropy.lost_ranges import refill_page
from cluster.healing.anti_entropy.missing_rows import deliver_hints, fill_missing_rows
from cluster.healing.anti_entropy.scan import AntiEntropyScan
from cluster.healing.gc.fences import (
    VanishedBuckets,
    copy_fences,
    drop_fences,
    fences_of_live_buckets,
    find_deleted_buckets,
    find_vanished_buckets,
    group_drives,
    mark_deleted_buckets,
)
from cluster.healing.rebalance.layout_changes import LayoutChanger
from cluster.healing.row_repair import Copier, for_each
from cluster.healing.settings import HealingSettings, span_of
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, DriveRef, KeySpace
from cluster.layout.validation import LayoutError
from cluster.layout.votes import voters_of
from cluster.metadata.register_client import RegisterClient
from cluster.topology.agreement import LayoutAgreement, LayoutConflictError
from cluster.topology.changes.positions import find_positions
from cluster.topology.layout_drives import LayoutDrives

_MIN_DELAY_SECONDS = 0.01
_PEERS_PER_ROUND = 16  # that are asked for hints; a drive of a large cluster has a hundred
_SOON_SECONDS = 0.1  # the first delay after a layout change; it then doubles


def key_spaces_of(layout: Layout, drive: DriveId) -> list[KeySpace]:
    """Returns the key spaces whose rows a drive holds."""
    key_spaces = [KeySpace.OBJECTS] if find_positions(layout, drive) else []
    if any(ref.drive == drive for ref in voters_of(layout, SYSTEM).refs):
        key_spaces.append(KeySpace.SYSTEM)
    return key_spaces


class LayoutInDoubt(msgspec.Struct, frozen=True):
    """The event that the layout register contradicts the layout on this node's drives."""

    reason: str


class Healing:
    """Runs anti-entropy, fence cleanup and layout changes for the drives of one node, while `run` is running."""

    def __init__(
        self,
        me: NodeId,
        agreement: LayoutAgreement,
        registers: RegisterClient,
        layout_drives: LayoutDrives,
        is_routable: Callable[[NodeId], bool],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        emit: Callable[[object], None],
        settings: HealingSettings,
        throttle: Throttle,
        count_outages: Callable[[], int] = lambda: 0,
        may_sleep: Callable[[], bool] = lambda: False,
        on_repair: Callable[[RowKey], None] = lambda _: None,
    ) -> None:
        """Creates the scheduler.

        `count_outages` returns the number of known outages of this node and its peers, and `may_sleep` whether the
        scrub window is closed. `on_repair` is called with each corrupt row that has been replaced.
        """
        self._agreement = agreement
        self._registers = registers
        self._is_routable = is_routable
        self._may_sleep = may_sleep
        self._on_repair = on_repair
        self._own = own
        self._emit = emit
        self._settings = settings
        self._throttle = throttle
        self._count_outages = count_outages
        self.layout_changer = LayoutChanger(
            me, agreement, registers, layout_drives, is_routable, own, settings
        )
        self._layout_drives = layout_drives
        self._scans: dict[tuple[DriveId, KeySpace], AntiEntropyScan] = {}
        self._hint_cursors: dict[tuple[DriveId, KeySpace], dict[DriveId, RowKey]] = {}
        # For each group of drives, the deleted buckets whose fences wait to be dropped.
        self._vanished: dict[frozenset[DriveRef], VanishedBuckets] = {}
        # The rounds of hinted handoff since it last rested, and how many it takes to ask each peer once.
        self._rounds = 0
        self._turns = 1

    async def run(self) -> None:
        """Runs until cancelled."""
        settings = self._settings
        await keep_all_running(
            {
                "change the layout": self._change_layout,
                "refresh the layout": partial(
                    self._every, settings.layout_seconds, self._refresh_layout
                ),
                "catch up": partial(self._every, settings.catch_up_seconds, self._catch_up),
                "anti-entropy scan": partial(
                    self._every, settings.cleanup_seconds, self._scan_rows
                ),
                "fences": partial(
                    self._every, settings.gone_buckets_seconds, self._maintain_fences
                ),
            },
            self._emit,
        )

    async def _change_layout(self) -> None:
        """Advances layout changes: continuously while rows are being copied, and otherwise with exponential backoff.

        While this node has no part in any change, it only waits for the next layout.
        """
        changer = self.layout_changer
        longest = self._settings.layout_change_seconds
        pause = longest
        while True:
            with trio.move_on_after(pause if changer.has_work else math.inf) as waiting:
                await self._agreement.wait_changed()
            begun = trio.current_time()
            layout = self._agreement.current
            pages = changer.copied_pages
            await changer.step()
            if changer.copied_pages > pages:
                pause = self._delay_since(begun)
            elif waiting.cancelled_caught and self._agreement.current is layout:
                pause *= 2  # nothing has happened, either during the wait or in the step
            else:
                pause = _SOON_SECONDS
            pause = min(pause, longest)

    async def _every(self, seconds: float, work: Callable[[], Awaitable[float | None]]) -> None:
        """Calls `work` every `seconds`, or sooner if it returns a shorter delay. None says that it has no work left.

        While clients wait, the throttle lengthens such a delay in proportion to the duration of the round.
        """
        watch = ActivityWatch(self._throttle.switch.activity)
        pause = seconds
        while True:
            await trio.sleep(pause)
            begun = trio.current_time()
            wanted: float | None = seconds
            with suppress(ClusterError):  # no quorum now: the next round tries again
                wanted = await work()
            if wanted is None:
                await watch.rest()
                pause = seconds
            else:
                pause = min(seconds, max(wanted, self._delay_since(begun)))

    def _delay_since(self, begun: float) -> float:
        """Returns the seconds that the throttle wants to pass after work that has run from `begun` until now."""
        worked = trio.current_time() - begun
        return max(self._throttle.delay(Priority.REBALANCE, worked), _MIN_DELAY_SECONDS)

    async def _refresh_layout(self) -> None:
        """Polls the layout register, in case the node that changed it died before notifying its peers."""
        try:
            await self._agreement.refresh(self._registers)
        except (LayoutConflictError, LayoutError) as error:
            self._emit(LayoutInDoubt(str(error)))

    async def _catch_up(self) -> float | None:
        """Brings this node's drives the layout and the rows that they have missed or lost.

        Returns 0 if another round should follow at once, the usual interval if work may be left, and otherwise None.
        """
        await self._agreement.refresh_copies()
        has_more, has_left = await self._fill_missing_rows()
        has_refilled = await self._refill_lost_ranges()
        if has_more or has_refilled:
            return 0.0
        has_unasked_peers = self._rounds < self._turns
        if has_left or has_unasked_peers or self._knows_of_gaps():
            return self._settings.catch_up_seconds
        self._rounds = 0
        self._turns = 1
        return None

    def _knows_of_gaps(self) -> bool:
        """Returns whether a drive of this node knows that it lacks the layout or rows, or that another drive does.

        The latter does not count during an outage, because the hints for a drive that is down may stay for days.
        """
        drives = [drive for _, drive in self._held_key_spaces()]
        has_losses = any(drive.lost_rows and drive.lost_rows.losses().ranges for drive in drives)
        has_gaps = any(drive.lacks_rows for drive in drives)
        if not all(drive.is_in_sync for drive in drives):
            has_gaps |= self._throttle.switch.activity.condition() is not ClusterCondition.OUTAGE
        return has_losses or has_gaps or self._agreement.has_outdated_copies

    async def _fill_missing_rows(self) -> tuple[bool, bool]:
        """Copies missed rows to this node's drives, concurrently so that their requests to a node share one RPC.

        Returns whether another round should follow at once, and whether a peer may have hints left for these drives.
        """
        has_more = False
        has_left = False

        async def work(target: tuple[KeySpace, Drive]) -> None:
            nonlocal has_more, has_left
            key_space, drive = target
            copier = Copier(self._registers, key_space, self._settings)
            cursors = self._hint_cursors.setdefault((drive.drive_id, key_space), {})
            # Its own hints can name it, if they are from before it got its position or its place in the system set.
            holders = [*self._choose_peers(copier, drive, cursors), drive]
            hints = await deliver_hints(copier, drive, holders, cursors)
            rows = await fill_missing_rows(copier, drive, self._on_repair)
            has_many_hints = 2 * hints.dropped > self._settings.rows  # more than half a page
            has_more |= rows.brought > 0 or has_many_hints
            has_left |= not hints.found_none

        voting = [
            (key_space, drive)
            for key_space, drive in self._held_key_spaces()
            if drive.state in VOTING
        ]
        behind = {key_space for key_space in dict(voting) if not self._is_in_sync(key_space)}
        self._rounds += 1
        targets = [(key_space, drive) for key_space, drive in voting if key_space in behind]
        failures = await for_each(targets, self._settings.at_once, work)
        return has_more, has_left or failures > 0

    async def _refill_lost_ranges(self) -> bool:
        """Refills a page of each range of rows that a drive of this node has lost. Returns whether any has advanced."""
        has_advanced = False
        for drive in [hosted.lost_rows for hosted in self._own().values() if hosted.lost_rows]:
            for lost in drive.losses().ranges:
                with suppress(ClusterError, DriveError):  # other ranges may have other sources
                    await refill_page(self._registers, self._settings, drive, lost)
                    has_advanced = True
        return has_advanced

    def _is_in_sync(self, key_space: KeySpace) -> bool:
        """Returns whether this node has all drives of a key space, and none of them has missed a row."""
        if self._agreement.current.has_moves:
            return False  # a previous drive may have hints
        own = self._own()
        members = self._registers.directory.of_key_space(key_space).drives
        return all(drive.drive_id in own and own[drive.drive_id].is_in_sync for drive in members)

    async def _scan_rows(self) -> float | None:
        """Continues the anti-entropy scan of each drive, and returns the seconds until the next page of any is due.

        The first reachable drive of a partition *leads* it, which means that it purges the tombstones.
        """
        pauses = []
        for key_space, drive in self._held_key_spaces():
            if drive.state not in VOTING:
                continue
            copier = Copier(self._registers, key_space, self._settings)
            scan = self._scans.get((drive.drive_id, key_space))
            if scan is None:
                scan = AntiEntropyScan(
                    drive.drive_id, self._settings.cleanup_seconds, self._count_outages
                )
                self._scans[drive.drive_id, key_space] = scan
            layout = self._agreement.current
            leads = {
                partition
                for partition in copier.partitions_of(drive.drive_id)
                if self._first_reachable(voters_of(layout, partition).refs) == drive.drive_id
            }
            after_ms = self._settings.purge_after_ms
            may_sleep = self._may_sleep()
            with suppress(DriveError):  # the other drives go on
                pauses.append(
                    await scan.step(copier, drive, layout, after_ms, leads, may_sleep=may_sleep)
                )
        return min(pauses, default=None)

    async def _maintain_fences(self) -> None:
        """Copies missed fences to the drives, marks deleted buckets as dead, and drops old fences.

        This reads every bucket record, so it runs rarely.
        """
        fences_by_drive = []
        for key_space, drive in self._held_key_spaces():
            if key_space is KeySpace.OBJECTS and drive.state in VOTING:
                copier = Copier(self._registers, key_space, self._settings)
                await copy_fences(copier, drive, self._voting_peers(copier, drive))
                fences_by_drive.append((copier, drive, await fences_of_live_buckets(copier, drive)))
        if self._agreement.current.is_gc_paused:
            return
        fenced = {fence.bucket for _, _, fences in fences_by_drive for fence in fences}
        deleted = await find_deleted_buckets(self._registers, fenced)
        for copier, drive, fences in fences_by_drive:
            await mark_deleted_buckets(copier, drive, fences, deleted)
        await self._drop_old_fences()

    async def _drop_old_fences(self) -> None:
        """Drops the fences of buckets that already had no data at an earlier call.

        That call must be so long ago that the raised floor cannot refuse a proposal that is still running.
        """
        layout = self._agreement.current
        copier = Copier(self._registers, KeySpace.SYSTEM, self._settings)
        earlier = self._vanished
        self._vanished = {}
        for refs in group_drives(layout):
            if self._first_reachable(refs) not in self._own():
                continue  # another node serves this group
            group = frozenset(refs)
            drives = [self._layout_drives.drive(ref) for ref in refs]
            vanished_now = await find_vanished_buckets(copier, layout, drives)
            before = earlier.get(group, VanishedBuckets())
            # These buckets have been without data since the earlier call, whose ceiling they keep.
            vanished = replace(before, buckets=before.buckets & vanished_now.buckets)
            droppable_after_ms = vanished.ceiling_ms + self._settings.purge_after_ms
            if not vanished.buckets:
                self._vanished[group] = vanished_now
            elif self._registers.clock.tick().hlc <= droppable_after_ms:
                self._vanished[group] = vanished
            else:
                await drop_fences(copier, drives, vanished)

    def _voting_peers(self, copier: Copier, drive: Drive) -> list[Drive]:
        return [peer for peer in copier.peers_of(drive.drive_id) if peer.state in VOTING]

    def _find_hint_holders(self, copier: Copier, drive: Drive) -> list[Drive]:
        """Returns a drive's voting peers, and the previous drives of its partitions, which still have their hints."""
        holders = {peer.drive_id: peer for peer in self._voting_peers(copier, drive)}
        layout = self._agreement.current
        if copier.key_space is KeySpace.OBJECTS and layout.has_moves:
            previous_refs = dict.fromkeys(
                position.previous
                for partition, _ in layout.positions_of(drive.drive_id)
                for position in partition.positions
                if position.previous is not None
            )
            for previous in map(self._layout_drives.drive, previous_refs):
                if previous.state in VOTING and previous.drive_id != drive.drive_id:
                    holders[previous.drive_id] = previous
        return list(holders.values())

    def _choose_peers(
        self, copier: Copier, drive: Drive, cursors: Mapping[DriveId, RowKey]
    ) -> list[Drive]:
        """Returns the peers to ask for hints in this round: a few in turn, and those whose hints are being read."""
        peers = self._find_hint_holders(copier, drive)
        start, _ = span_of(copier.key_space)
        turns = math.ceil(len(peers) / _PEERS_PER_ROUND)
        self._turns = max(self._turns, turns)
        chosen = []
        for index, peer in enumerate(peers):
            has_turn = index % turns == self._rounds % turns
            is_being_read = cursors.get(peer.drive_id, start) != start
            if has_turn or is_being_read:
                chosen.append(peer)
        return chosen

    def _first_reachable(self, refs: Sequence[DriveRef]) -> DriveId | None:
        """Returns the first of these drives whose node is reachable."""
        return next((ref.drive for ref in refs if self._is_routable(ref.node)), None)

    def _held_key_spaces(self) -> list[tuple[KeySpace, HostedDrive]]:
        """Returns each of this node's drives once for each key space whose rows it holds."""
        layout = self._agreement.current
        return [
            (key_space, drive)
            for drive_id, drive in self._own().items()
            for key_space in key_spaces_of(layout, drive_id)
        ]
