"""Tells the lag of a busy drive from missing data, so that the status of a healthy store is steady under load.

A write does not wait for the slowest drive. Under constant load, some drive therefore nearly always lacks one of the
latest writes, and gets it seconds later. Such a write is reported separately, as catching up. It counts as missing if
it was committed more than RECENT_MS ago, or if it began before a drive's return to service.
"""

from collections.abc import Callable, Sequence

import trio
from msgspec.structs import replace

from cluster.base.ids import DriveId
from cluster.drives.drive import DriveState, DriveStatus
from cluster.node.core import Core

RECENT_MS = 30_000  # as long as a PUT keeps sending a shard to a slow drive
_WATCH_SECONDS = 0.5
_NOTICE_MS = 2000  # how much later than this node another one may use a drive that has returned


class RecentWrites:
    """Remembers when this node last saw each drive out of service, in hybrid time."""

    def __init__(self, core: Core) -> None:
        self._core = core
        self._out_at: dict[DriveId, int] = {}

    async def watch(self) -> None:
        """Samples the states of the drives, without any I/O. Runs until cancelled."""
        while True:
            self._sample()
            await trio.sleep(_WATCH_SECONDS)

    def discount(self, drives: Sequence[DriveStatus]) -> tuple[list[DriveStatus], int]:
        """See discount_recent_writes."""
        now_ms = self._sample()

        def in_service_since(drive: DriveId) -> int:
            return self._out_at.get(drive, now_ms) + _NOTICE_MS

        sets = [
            list({position.drive for one in partitions for position in one.positions})
            for partitions in self._core.layout.by_set.values()
        ]
        return discount_recent_writes(drives, sets, in_service_since, now_ms - RECENT_MS)

    def _sample(self) -> int:
        core, before = self._core, self._out_at
        now_ms, self._out_at = core.clock.tick().hlc, {}
        for partition in core.layout.representatives:
            for drive in core.layout_drives.drives_of(partition.id):
                is_out = drive.state is not DriveState.ACTIVE
                self._out_at[drive.drive_id] = (
                    now_ms if is_out else before.get(drive.drive_id, now_ms)
                )
        return now_ms


def discount_recent_writes(
    drives: Sequence[DriveStatus],
    sets: Sequence[Sequence[DriveId]],
    in_service_since: Callable[[DriveId], int],
    recent_ms: int = 0,
) -> tuple[list[DriveStatus], int]:
    """Returns the statuses without the backlogs that consist only of recent writes, and about how many those are. Pure.

    A write that a drive lacks is merely on its way if it began after the hybrid time that `in_service_since` returns,
    and was committed after `recent_ms`.
    """
    by_id, catching_up = {drive.drive: drive for drive in drives}, 0
    for members in sets:
        # A hint may be for any drive of the set.
        hints_after = max(recent_ms, *map(in_service_since, members))
        repairs = hints = 0
        for drive in [by_id[one] for one in members if one in by_id]:
            backlog, discounted = drive.backlog, drive
            is_recent = max(backlog.oldest_repair_ms, backlog.oldest_commit_ms) > recent_ms
            was_in_service = backlog.oldest_repair_ms > in_service_since(drive.drive)
            if drive.missing_shards and is_recent and was_in_service:
                repairs += drive.missing_shards - backlog.moving
                discounted = replace(discounted, missing_shards=backlog.moving)
            if drive.holds_hints and backlog.oldest_hint_ms > hints_after:
                hints = max(hints, backlog.hints)  # all drives that have the row hold the same hint
                discounted = replace(discounted, holds_hints=False)
            behind = {
                peer: missed_ms
                for peer, missed_ms in backlog.behind.items()
                if missed_ms <= max(recent_ms, in_service_since(peer))
            }
            by_id[drive.drive] = replace(discounted, backlog=replace(backlog, behind=behind))
        catching_up += repairs + hints
    return [by_id[drive.drive] for drive in drives], catching_up
