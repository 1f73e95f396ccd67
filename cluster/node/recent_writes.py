"""Corrects the statuses of drives for the writes of the last seconds, of which the drives may not know yet (I37).

A drive learns of a missing shard from the record that refers to it, and a slow drive gets that record late. So the
status also asks all nodes which drives their writes have just left out.

Conversely, a write waits for all its shards, but only for a majority of its records. Under constant load, some drive
nearly always lacks one of the latest records, which reduces no tolerance. That is reported as catching up, unless the
drive may have missed the shard, too.
"""

from collections.abc import Callable, Collection, Mapping, Sequence

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.activity import ActivityWatch
from cluster.base.ids import DriveId, NodeId
from cluster.drives.drive import STAGING, DriveState, DriveStatus
from cluster.node.core import Core
from cluster.objects.stop_notices import SETTLE_SECONDS
from cluster.objects.write_monitor import REMEMBERED_SECONDS, merge_left_out
from cluster.rpc.messages import StopIntent

_WATCH_SECONDS = 0.5
_NOTICE_MS = 2000  # how much later than this node another one may use a drive that has returned


class WriteLag(msgspec.Struct, frozen=True, kw_only=True):
    """What the processes of all nodes report about their writes. Times are hybrid times in milliseconds."""

    slow: Collection[DriveId]  # far slower than the others
    unaware: Collection[DriveId]  # left out so recently that no drive may show it yet
    left_out_ms: Mapping[DriveId, int]  # when a write last left out each drive
    known_since_ms: int  # nothing is known about earlier writes
    queued: int  # uploads that wait for admission
    warnings: Mapping[NodeId, Sequence[str]] = {}  # see Core.local_warnings


class RecentWrites:
    """Remembers when this node last saw each drive out of service, in hybrid time."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._out_at: dict[DriveId, int] = {}

    async def watch(self) -> None:
        """Samples the states of the drives, without any I/O. Runs until cancelled."""
        activity = ActivityWatch(self._core.activity)
        while True:
            self._sample()
            await trio.sleep(_WATCH_SECONDS)
            await activity.rest()

    async def read_lag(self) -> WriteLag:
        """Asks all nodes about their writes, for up to three seconds."""
        core = self._core
        outlooks = await core.stop_gate.announce((), StopIntent.ASK)
        now_ms = core.clock.tick().hlc
        ages = merge_left_out(age for view in outlooks.values() for age in view.left_out.items())
        have_all_answered = all(node in outlooks for node in core.layout.members)
        return WriteLag(
            slow={DriveId(drive) for outlook in outlooks.values() for drive in outlook.slow},
            unaware={DriveId(drive) for drive, age in ages.items() if age < 1000 * SETTLE_SECONDS},
            left_out_ms={DriveId(drive): now_ms - age for drive, age in ages.items()},
            known_since_ms=now_ms - (int(1000 * REMEMBERED_SECONDS) if have_all_answered else 0),
            warnings={node: outlook.warnings for node, outlook in outlooks.items()},
            queued=sum(outlook.queued for outlook in outlooks.values()),
        )

    def apply(self, lag: WriteLag, drives: Sequence[DriveStatus]) -> tuple[list[DriveStatus], int]:
        """Returns the corrected statuses, and about how many writes are catching up.

        The statuses must have been read after the `lag`, because knowledge passes from the writers to the drives.
        """
        now_ms = self._sample()

        def complete_since(drive: DriveId) -> int:
            """Returns the hybrid time after which every write is known to have stored its shard on the drive."""
            missed_ms = max(self._out_at.get(drive, now_ms), lag.left_out_ms.get(drive, 0))
            return max(missed_ms + _NOTICE_MS, lag.known_since_ms)

        def correct(status: DriveStatus) -> DriveStatus:
            """Marks the missing shards as unknown if a drive reports none, although writes are leaving it out."""
            is_left_out = status.drive in lag.unaware or status.drive in lag.slow
            reports_no_gap = status.missing_shards == status.backlog.moving
            if is_left_out and status.state in STAGING and reports_no_gap:
                return replace(status, missing_shards=None)
            return status

        holders = [ref.drive for ref in self._core.layout.holders]
        return discount_late_records(list(map(correct, drives)), holders, complete_since)

    def _sample(self) -> int:
        """Notes which drives are out of service now, and returns the hybrid time. A new drive counts as out so far."""
        core = self._core
        before = self._out_at
        now_ms = core.clock.tick().hlc
        self._out_at = {}
        for partition in core.layout.representatives:
            for drive in core.layout_drives.drives_of(partition.id):
                is_out = drive.state is not DriveState.ACTIVE
                self._out_at[drive.drive_id] = (
                    now_ms if is_out else before.get(drive.drive_id, now_ms)
                )
        return now_ms


def discount_late_records(
    drives: Sequence[DriveStatus],
    holders: Sequence[DriveId],
    complete_since: Callable[[DriveId], int],
) -> tuple[list[DriveStatus], int]:
    """Removes from the statuses the hints that only mean a late record, and counts them. Pure.

    A hint says that some drive has missed a write. If the write is later than `complete_since(drive)`, which is a
    hybrid time, that drive has its shard and only lacks the record. `holders` are the drives that hold positions.
    Returns the statuses in their order, and about how many writes are catching up.
    """
    by_id = {drive.drive: drive for drive in drives}
    hints_after = max(map(complete_since, holders))  # a hint may be for any of them
    catching_up = 0
    for drive in [by_id[holder] for holder in holders if holder in by_id]:
        backlog = drive.backlog
        discounted = drive
        if drive.holds_hints and backlog.oldest_hint_ms > hints_after:
            # All drives that have a row hold the same hint, so the counts are not added.
            catching_up = max(catching_up, backlog.hints)
            discounted = replace(drive, holds_hints=False)
        behind = {
            peer: missed_ms
            for peer, missed_ms in backlog.behind.items()
            if missed_ms <= complete_since(peer)
        }
        by_id[drive.drive] = replace(discounted, backlog=replace(backlog, behind=behind))
    return [by_id[drive.drive] for drive in drives], catching_up
