"""Hinted handoff: a drive durably records which rows other drives have missed, until those drives have them."""

from collections.abc import Callable, Sequence
from functools import partial

import msgspec

from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import SAMPLED_HINTS
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import IndexReads
from cluster.layout.partitions import SYSTEM
from cluster.layout.position_set import PositionSet
from cluster.layout.votes import voters_of
from cluster.register.anti_entropy import DropHints, ListHints, RowAt, RowPage
from cluster.register.holdings import Holdings
from cluster.register.keys import AFTER_SYSTEM
from cluster.register.messages import CHOSEN, Done, Failed, ReplyTo, Withdraw

_DATED_HINTS = 4  # for each drive, of the sampled ones


class _FoundHints(msgspec.Struct, frozen=True):
    """A page of the hints for one drive."""

    page: RowPage
    undecided: list[RowAt]  # hinted rows that lack the chosen flag
    rowless: list[RowKey]  # hints that were written after their row was deleted
    is_empty: bool  # there are no hints for any drive


class HintedHandoff:
    """The hints of one drive. Each row has at most one, which is a bitmap of the drives that missed the row."""

    def __init__(self, commits: GroupCommit, reads: GroupRead) -> None:
        self._commits = commits
        self._reads = reads
        self._dropping = 0  # reads in flight for `drop`
        self._put_meanwhile: set[RowKey] = set()  # rows for which those reads are stale
        self._last_put = 0  # the batch with the newest hint of this process
        self.is_empty = False  # a read has shown that there are no hints, which is usual

    def put(self, row: RowKey, missed: int) -> None:
        """Replaces the hint of a row in the open batch. A bitmap of 0 deletes it."""
        self._commits.batch.hints[row] = missed
        self._last_put = self._commits.seq
        self.is_empty = False
        self._commits.schedule()
        if self._dropping:
            self._put_meanwhile.add(row)

    def show(
        self,
        request: ListHints,
        holdings: Holdings,
        reply: ReplyTo,
        on_undecided: Callable[[RowAt], None],
        is_in_doubt: Callable[[RowKey], bool],
    ) -> Withdraw | None:
        """Replies with a page of the rows that one drive has missed.

        A hinted row may lack the chosen flag if it was written just before a crash. Such a row is passed to
        `on_undecided`, because its hint can be neither delivered nor dropped until a quorum has resolved it. While it
        `is_in_doubt`, the reply is Failed instead of an empty page, which would say that the drive has missed nothing.
        """
        if self.is_empty:
            reply(RowPage([], None))
            return None
        durable = self._commits.durable

        def on_read(hints: _FoundHints | None, error: str) -> None:
            if hints is None:
                reply(Failed(error))
                return
            saw_all_hints = self._last_put <= durable
            self.is_empty = hints.is_empty and saw_all_hints
            if saw_all_hints:
                for key in hints.rowless:
                    self.put(key, 0)
            for row in hints.undecided:
                on_undecided(row)
            if not hints.page.rows and any(is_in_doubt(hint.row) for hint in hints.undecided):
                reply(Failed("the outcome of a write that the drive has missed is not known yet"))
            else:
                reply(hints.page)

        return self._reads.submit_scan(partial(_find_hints, request, holdings), on_read)

    def drop(self, request: DropHints, rows: Sequence[RowKey], reply: ReplyTo) -> None:
        """Removes the drive at `request.position` from the hints of the given rows, and replies with Done.

        Positions that the partition no longer has are removed as well. The hints are read first, so one that is
        replaced during the read is left as it is.
        """
        commits = self._commits
        in_flight = commits.in_flight.hints if commits.in_flight is not None else {}
        # The read may miss hints that are not durable yet, so those are left for a later request.
        stored = [row for row in rows if row not in commits.batch.hints and row not in in_flight]
        self._dropping += 1

        def on_read(hints: dict[RowKey, int] | None, error: str) -> None:
            self._dropping -= 1
            replaced = set(self._put_meanwhile)
            if not self._dropping:
                self._put_meanwhile.clear()
            if hints is None:
                reply(Failed(error))
                return
            batch = self._commits.batch
            other_positions = PositionSet.first(request.places) - PositionSet.of([request.position])
            for row, missed in hints.items():
                if row not in batch.hints and row not in replaced:
                    batch.hints[row] = (PositionSet(missed) & other_positions).bitmap
                    self._commits.schedule()
                    self._last_put = self._commits.seq
                    self.is_empty = False
            reply(Done())  # a hint that comes back after a crash is dropped again

        self._reads.submit(lambda index: index.hints_of(stored), on_read)


def has_current_hints(index: IndexReads, holdings: Holdings) -> bool:
    """Returns False if all hints for objects are shown to be in partitions that have left the drive. The call blocks.

    No drive asks for those. They stay until the cleanup has deleted all shards of their partition, and then its rows.
    """
    hints = index.hints_after(AFTER_SYSTEM, None, SAMPLED_HINTS)
    if holdings.layout is None or len(hints) == SAMPLED_HINTS:
        return True
    return any(holdings.find(row) is not None for row, _ in hints)


def find_hinted_drives(index: IndexReads, holdings: Holdings) -> dict[DriveId, int]:
    """Returns the drives that a sample of the hints is for, each with the time of the oldest write that it missed.

    That is a hybrid time in milliseconds, estimated from a few rows, or 0 if these are corrupt. The call blocks.
    """
    hints = dict(index.hints_after(AFTER_SYSTEM, None, SAMPLED_HINTS))
    layout = holdings.layout
    missed: dict[DriveId, list[RowKey]] = {}
    for row in index.flags_of(list(hints)):
        holding = holdings.find(row)
        if layout is None or holding is None:
            continue
        missed_by = PositionSet(hints[row])
        for number, position in enumerate(layout.partition(holding.partition).positions):
            if number in missed_by:
                missed.setdefault(position.drive, []).append(row)

    def find_oldest_ms(rows: Sequence[RowKey]) -> int:
        heads = index.heads(rows[:_DATED_HINTS]).values()
        return min((head.ballot.hlc for head in heads if head is not None), default=0)

    return {drive: find_oldest_ms(rows) for drive, rows in missed.items()}


def _find_hints(request: ListHints, holdings: Holdings, index: IndexReads) -> _FoundHints:
    """Reads a page of hints, and returns the rows among them that the requested drive has missed. Blocking."""
    hints = dict(index.hints_after(request.after, request.stop, request.limit))
    flags = index.flags_of(list(hints))
    heads = index.heads([row for row in flags if _is_for(request, holdings, row, hints[row])])
    missed = [head for _, head in sorted(heads.items()) if head is not None]
    return _FoundHints(
        page=RowPage(
            [RowAt(head.row, head.ballot) for head in missed if head.flags & CHOSEN],
            max(hints) if len(hints) == request.limit else None,
        ),
        undecided=[RowAt(head.row, head.ballot) for head in missed if not head.flags & CHOSEN],
        rowless=[row for row in hints if row not in flags and row not in index.losses],
        is_empty=not index.hints_after(RowKey(b""), None, 1),
    )


def _is_for(request: ListHints, holdings: Holdings, row: RowKey, hint: int) -> bool:
    """Returns whether the hint of a row is to be listed for the requested drive.

    That is so if it names this drive. It is also so if it names no position that still exists, because then any drive
    may drop it.
    """
    layout = holdings.layout
    missed_by = PositionSet(hint)
    if row < AFTER_SYSTEM:
        members = missed_by
        if layout is not None:
            members &= PositionSet.first(len(voters_of(layout, SYSTEM).refs))
        if not members:
            return True  # its drives have left the system set
    if not request.drive or layout is None:
        return request.position in missed_by
    position = holdings.position_of(DriveId(request.drive), row)
    if position is None:
        return False
    # A change to a narrower code may have removed positions.
    missed_by &= PositionSet.first(holdings.count_positions(row) or 0)
    return not missed_by or position in missed_by
