"""Serves pages of a drive's rows for listings, and their totals. The rows are durable, but chosen flags may not be."""

from collections.abc import Callable, Sequence, Set as AbstractSet
from functools import partial

from msgspec.structs import replace

from cluster.base.ids import BucketId, PartitionId, RowKey
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.reads.pages import find_voted_rows
from cluster.engine.index.rows import IndexReads
from cluster.engine.rows.common_prefixes import ScanPage, roll_up
from cluster.engine.rows.register_rows import RegisterRows
from cluster.layout.partitions import KeySpace
from cluster.register.acceptor import REBUILDING, ROW_DAMAGED, Acceptor
from cluster.register.counts import DriveCounts, ReadCounts
from cluster.register.holdings import DriveRole, Holdings
from cluster.register.keys import AFTER_SYSTEM, end_of, object_row
from cluster.register.messages import (
    CHOSEN,
    Failed,
    NotVoting,
    Page,
    Reply,
    ReplyTo,
    Scan,
    ScanRow,
    ScanUploads,
    Withdraw,
)
from cluster.register.partitions import family_of

type _RowsAndCursor = tuple[list[ScanRow], RowKey | None]
_DURABLE = 0  # batch number for rows read from the index, which are always durable
_SAMPLED_HINTS = 64
_UPLOADS_AT_A_TIME = 32  # each may cost a lookup
_READS_PER_PAGE = 4  # of the index, if it has rows of other partitions than the requested ones


class ListingPages:
    """The handler of Scan, ScanUploads and ReadCounts requests."""

    def __init__(self, acceptor: Acceptor, reads: GroupRead, rows: RegisterRows) -> None:
        self._acceptor = acceptor
        self._reads = reads
        self._rows = rows

    def handle(self, request: Scan | ScanUploads, reply: ReplyTo) -> Withdraw | None:
        """Replies with one page, which holds what the drive can read in one slice of time."""
        refusal = self._acceptor.check_scan(request)
        if refusal is not None:
            reply(refusal)
            return None
        if isinstance(request, ScanUploads):
            return self._scan_uploads(request, reply)
        scan = partial(self._scan, request, reply)
        # The index skips a deleted object only if its row has the chosen flag.
        if self._rows.chosen_flags.has_dead:
            return self._rows.with_stored_flags(scan, reply)
        return scan()

    def show_counts(self, request: ReadCounts, reply: ReplyTo) -> None:
        """Replies with the totals of some buckets in the requested partitions, by default in all on which it votes."""

        def on_read(counts: Reply | None, error: str) -> None:
            self._rows.reply_when_durable(_DURABLE, reply, counts or Failed(error))

        holdings = self._acceptor.holdings
        voted = {
            holding.partition
            for holding in holdings.of_key_space(KeySpace.OBJECTS)
            if holding.role is DriveRole.VOTER
        }
        asked = {PartitionId(partition) for partition in request.partitions} or voted
        refusal = self._acceptor.check_epoch(request.epoch)
        if refusal is not None:
            reply(refusal)
        elif not asked or not asked.issubset(voted):
            reply(REBUILDING)
        else:
            work = partial(_read_counts, holdings, request.buckets, asked)
            self._rows.with_stored_flags(partial(self._reads.submit, work, on_read), reply)

    def _scan(self, request: Scan, reply: ReplyTo) -> Withdraw:
        """Replies with a page of a listing. The result withdraws the read."""
        holdings = self._acceptor.holdings

        def work(index: IndexReads) -> _RowsAndCursor:
            scan: ScanPage = partial(index.scan_past, skip=request.skip)
            if not holdings.is_plain:  # the index has rows on which the drive does not vote
                scan = partial(_scan_voted, scan, index.has_time, holdings)
            if not request.delimiter:
                return scan(request.start, request.stop, request.limit)
            return roll_up(
                scan,
                request.start,
                request.stop,
                request.limit,
                request.delimiter,
                request.prefix_len,
                index.has_time,
            )

        def on_read(result: _RowsAndCursor | None, error: str) -> None:
            if result is None:
                reply(Failed(error))
                return
            stored, following = result
            if following == request.start:  # the page begins in a lost range
                reply(ROW_DAMAGED)
                return
            rows = [row if row.flags & CHOSEN else self._with_newest_flag(row) for row in stored]
            self._rows.reply_when_durable(_DURABLE, reply, Page(rows, following))

        return self._reads.submit_scan(partial(_cut_at_loss, work, request), on_read)

    def _with_newest_flag(self, stored: ScanRow) -> ScanRow:
        """Returns the stored row, with the chosen flag added if the cache has it for the same ballot."""
        row = self._rows.cache.get(stored.row)
        if (
            row is not None
            and row.register is not None
            and row.register.chosen
            and row.register.ballot.pack() == stored.ballot
        ):
            return replace(stored, flags=stored.flags | CHOSEN)
        return stored

    def _scan_uploads(self, request: ScanUploads, reply: ReplyTo) -> Withdraw:
        """Replies with a page of the keys that have open uploads. The result withdraws the read."""
        stop = end_of(object_row(request.bucket, b""))
        holdings = self._acceptor.holdings

        def work(index: IndexReads) -> Reply:
            # The page must end before the first lost range, where an upload could be missing unnoticed.
            lost = index.losses.find_first(request.start, stop)
            if lost == request.start:
                return ROW_DAMAGED
            rows = index.uploads(request.start, lost or stop, request.limit)
            listed: list[ScanRow] = []
            for offset in range(0, len(rows), _UPLOADS_AT_A_TIME):
                if offset and not index.has_time():
                    return Page(listed, rows[offset])
                keys = rows[offset : offset + _UPLOADS_AT_A_TIME]
                voted = find_voted_rows(holdings, keys)
                listed += [ScanRow(row, None, 0, b"") for row in keys if row in voted]
            if len(rows) == request.limit:
                return Page(listed, RowKey(rows[-1] + b"\0"))
            return Page(listed, lost)

        def on_read(page: Reply | None, error: str) -> None:
            self._rows.reply_when_durable(_DURABLE, reply, page or Failed(error))

        return self._reads.submit_scan(work, on_read)


def _cut_at_loss(
    scan: Callable[[IndexReads], _RowsAndCursor], request: Scan, index: IndexReads
) -> _RowsAndCursor:
    """Runs `scan`, and ends its page before the first range of keys that the index has lost.

    The receiver takes every key that a page passes over for absent, which a lost row is not (I36).
    """
    rows, following = scan(index)
    lost = index.losses.find_first(request.start, request.stop)
    if lost is None or (following is not None and following <= lost):
        return rows, following
    return [row for row in rows if row.row < lost], lost


def _scan_voted(
    scan: ScanPage,
    has_time: Callable[[], bool],
    holdings: Holdings,
    start: RowKey,
    stop: RowKey | None,
    limit: int,
) -> _RowsAndCursor:
    """Scans like `scan`, but returns only the rows on which the drive votes."""
    voted: list[ScanRow] = []
    cursor: RowKey | None = start
    for _ in range(_READS_PER_PAGE):
        if cursor is None or len(voted) >= limit:
            break
        rows, cursor = scan(cursor, stop, limit)
        voted += [row for row in rows if holdings.votes_on(row.row)]
        if not has_time():
            break
    if len(voted) > limit:
        return voted[:limit], voted[limit].row
    return voted, cursor


def _read_counts(
    holdings: Holdings,
    buckets: Sequence[BucketId],
    asked: AbstractSet[PartitionId],
    index: IndexReads,
) -> Reply:
    """Returns the totals of the buckets in the `asked` partitions, and a sample of the drive's hints.

    The totals are kept by the tags of the rows. After a split, rows still have the tag of the parent partition, so
    there are totals only if all children of that parent are asked for. The hints tell the receiver which other drives
    have missed writes.
    """
    if index.losses.lacks_totals:
        return NotVoting("the drive is counting its rows again")
    tagged = holdings.tagged_mask
    has_all_children = all(
        asked >= set(family_of(partition, tagged, holdings.mask)) for partition in asked
    )
    tags = [holdings.tag_of(partition) for partition in asked]
    hints = dict(index.hints_after(AFTER_SYSTEM, None, _SAMPLED_HINTS))
    return DriveCounts(
        counts=index.totals(buckets, tags) if has_all_children else [],
        hints=list(hints.values()),
        hinted=tuple(holdings.locate(row) for row in hints),
        tagged_mask=tagged,
    )
