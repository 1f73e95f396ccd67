"""The anti-entropy scan, which compares the rows of a drive, page by page, with the other drives that hold them.

One pass serves all partitions of a key space. It handles three kinds of rows:

- Chosen rows. A drive that lacks one adds it to its list of missing rows (see missing_rows.py).
- Old tombstones, which are purged from all drives once all of them hold them (see tombstones.py).
- Parts of closed uploads, which are dropped (see closed_parts.py).

The scan speeds up when it finds work (see schedule.py). A row can be missed without a hint only if a process died or
was unreachable, so the scan also speeds up after each outage and while another drive is out of service. It
goes on where it was after a restart. Outside the scrub window, an idle drive is scanned only for those reasons.
"""

import math
from collections import Counter
from collections.abc import Callable, Collection
from contextlib import suppress

import trio

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import VOTING, Drive, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.rows.scan_cursors import ScanCursors
from cluster.healing.anti_entropy.closed_parts import drop_closed_parts
from cluster.healing.anti_entropy.lone_rows import settle_lone_row
from cluster.healing.anti_entropy.pages import ScannedPage, ask_ballots, find_missing, list_rows
from cluster.healing.anti_entropy.schedule import ScanSchedule
from cluster.healing.anti_entropy.tombstones import purge
from cluster.healing.row_repair import Copier
from cluster.layout.document import Layout
from cluster.layout.partitions import KeySpace
from cluster.register.anti_entropy import (
    RowAt,
    RowKind,
)
from cluster.register.keys import is_part
from cluster.register.lone_states import LEAST_TO_OUTVOTE, may_be_purged

# The duration of a pass that expects no work, in units of `cleanup_seconds`: by default a day, or ten minutes.
_PERIODS = {RowKind.CHOSEN: 1440, RowKind.TOMBSTONE: 10, RowKind.STRAY_PART: 10}


class AntiEntropyScan:
    """The scan of one key space's rows on one drive."""

    def __init__(self, drive: DriveId, pause: float, count_outages: Callable[[], int]) -> None:
        """Creates the scan. `pause` is the number of seconds between two passes."""
        now = trio.current_time()
        phase = drive[0] / 256
        self._schedules = {
            kind: ScanSchedule(factor * pause, pause, now, phase)
            for kind, factor in _PERIODS.items()
        }
        self._count_outages = count_outages
        self._pause = pause
        # The counts of outages, and of the drive's commits and deletions, as of the last step.
        self._outages = 0
        self._commits: int | None = None
        self._deletions = 0
        self._idle_from = -math.inf  # the Trio time from which the drive counts as idle

    async def step(
        self,
        copier: Copier,
        drive: HostedDrive,
        layout: Layout,
        purge_after_ms: int,
        leads: Collection[PartitionId],
        *,
        may_sleep: bool = False,
    ) -> float:
        """Scans one page of each kind of row that is due. Returns the seconds until the next page is due.

        The drive purges the tombstones of the partitions in `leads`. In the others it waits twice as long, and so only
        finishes purges that did not reach every drive. `may_sleep` says that the scrub window is closed.
        Raises DriveError.
        """

        async def work(kind: RowKind, start: RowKey | None) -> ScannedPage:
            if kind is RowKind.CHOSEN:
                return await compare_rows(copier, drive, start)
            if layout.is_gc_paused:
                return ScannedPage()
            if kind is RowKind.TOMBSTONE:
                return await purge(
                    copier, layout, drive, start, after_ms=purge_after_ms, leads=leads
                )
            return await drop_closed_parts(copier, drive, start)

        cursors = drive.scan_cursors
        if cursors is None:
            raise DriveError("the drive is out of service")
        self._hurry_after_outage(copier.peers_of(drive.drive_id))
        self._rest_if_idle(cursors, purge_after_ms, may_sleep=may_sleep)
        for kind, schedule in self._schedules.items():
            begun = trio.current_time()
            name = f"{copier.key_space.value}/{kind.name.lower()}"
            if begun < schedule.due:
                continue
            start = await cursors.load(name)
            page = ScannedPage(next=start)
            # The system key space has no uploads, and so no stray parts.
            if copier.key_space is KeySpace.OBJECTS or kind is not RowKind.STRAY_PART:
                with suppress(ClusterError):  # no quorum now
                    page = await work(kind, start)
            cursors.note(name, page.next)
            now = trio.current_time()
            if start is not None and page.next == start:  # the cursor has not moved
                schedule.note_failure(now)
            else:
                schedule.note_page(
                    now - begun, now, had_work=page.rows > 0, is_last=page.next is None
                )
        next_due = min(schedule.due for schedule in self._schedules.values())
        return max(0.0, next_due - trio.current_time())

    def _hurry_after_outage(self, peers: Collection[Drive]) -> None:
        """Speeds the scan up if a node has been away or a peer does not vote, because rows may have been missed."""
        before = self._outages
        self._outages = self._count_outages()
        if self._outages != before or any(peer.state not in VOTING for peer in peers):
            for schedule in self._schedules.values():
                schedule.hurry()

    def _rest_if_idle(self, cursors: ScanCursors, purge_after_ms: int, *, may_sleep: bool) -> None:
        """Postpones the routine pages of an idle drive if `may_sleep` is set, so that its disk can spin down.

        A drive is not idle for one pause after a write, and after a deletion until the tombstone can have been purged.
        """
        now = trio.current_time()
        if self._deletions != cursors.deletions:
            # The tombstones must become old enough for every drive to purge them.
            self._idle_from = now + 3 * purge_after_ms / 1000
        if self._commits not in {None, cursors.other_commits}:
            self._idle_from = max(self._idle_from, now + self._pause)
        self._commits = cursors.other_commits
        self._deletions = cursors.deletions
        if may_sleep and now > self._idle_from:
            for schedule in self._schedules.values():
                schedule.skip_routine(now)


async def compare_rows(copier: Copier, own: Drive, start: RowKey | None = None) -> ScannedPage:
    """Sends the ballots of one drive's next rows to the other drives, which record the rows that they lack.

    This finds missed rows that have no hint, for example because a coordinator died between LEARN and the hints.
    """
    page = await list_rows(copier, own, RowKind.CHOSEN, start)
    if page is None:
        return ScannedPage(next=start)
    answers = await ask_ballots(
        copier, page.rows, lambda drive: drive.drive_id != own.drive_id and drive.state in VOTING
    )
    lacking = Counter(answer.row for answer in answers if answer.held == BALLOT_ZERO)
    if lacking:
        held_elsewhere = {answer.row for answer in answers if answer.held != BALLOT_ZERO}
        for row, lacking_drives in lacking.items():
            if row not in held_elsewhere and _is_lone(copier, row, lacking_drives):
                await settle_lone_row(copier, own, row)
    return ScannedPage(len(find_missing(answers)), page.next)


def _is_lone(copier: Copier, row: RowAt, lacking_drives: int) -> bool:
    """Returns whether a row that no asked drive has must be settled by `settle_lone_row`, instead of being copied.

    That is so if enough drives lack it, and it is so old that they may have deleted it and purged the tombstone. The
    rows of parts are dropped without tombstones.
    """
    voters = copier.registers.members_of(copier.locate(row.row)).readers
    if lacking_drives < min(LEAST_TO_OUTVOTE, len(voters) - 1) or is_part(row.row):
        return False
    return may_be_purged(row.ballot, copier.registers.clock.tick().hlc)
