"""Serves pages of a drive's rows for listings, and their totals. The rows are durable, but chosen flags may not be."""

from functools import partial
from typing import TypeAlias

from msgspec.structs import replace

from cluster.base.ids import RowKey
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.rows import IndexReads
from cluster.drives.rows.common_prefixes import roll_up
from cluster.drives.rows.register_rows import RegisterRows
from cluster.register.acceptor import Acceptor
from cluster.register.counts import DriveCounts, ReadCounts
from cluster.register.keys import AFTER_SYSTEM, end_of, object_row
from cluster.register.messages import CHOSEN, Failed, Page, ReplyTo, Scan, ScanRow, ScanUploads

_Found: TypeAlias = tuple[list[ScanRow], RowKey | None]  # rows and next cursor
_DURABLE = 0  # batch number for rows read from the index, which are always durable
_SAMPLED_HINTS = 64


class ListingPages:
    """The handler of Scan, ScanUploads and ReadCounts requests."""

    def __init__(self, acceptor: Acceptor, reads: GroupRead, rows: RegisterRows) -> None:
        self._acceptor, self._reads, self._rows = acceptor, reads, rows

    def handle(self, request: Scan | ScanUploads, reply: ReplyTo) -> None:
        """Replies with one page."""
        refusal = self._acceptor.check_request(request.start, request.epoch, request.bucket_epoch)
        if refusal is not None:
            reply(refusal)
        elif isinstance(request, Scan):
            scan = partial(self._scan, request, reply)
            if self._rows.chosen_flags.has_dead:
                self._rows.with_stored_flags(scan, reply)
            else:
                scan()
        else:
            self._scan_uploads(request, reply)

    def show_counts(self, request: ReadCounts, reply: ReplyTo) -> None:
        """Replies with the totals of some buckets."""

        def work(index: IndexReads) -> DriveCounts:
            hints = index.hints_after(AFTER_SYSTEM, None, _SAMPLED_HINTS)
            return DriveCounts(index.totals(request.buckets), [missed for _, missed in hints])

        def on_read(found: DriveCounts | None, error: str) -> None:
            self._rows.reply_when_durable(_DURABLE, reply, found or Failed(error))

        refusal = self._acceptor.check_vote(request.epoch)
        if refusal is not None:
            reply(refusal)
        else:
            self._rows.with_stored_flags(partial(self._reads.submit, work, on_read), reply)

    def _scan(self, request: Scan, reply: ReplyTo) -> None:
        def work(index: IndexReads) -> _Found:
            scan = partial(index.scan_past, skip=request.skip)
            if not request.delimiter:
                return scan(request.start, request.stop, request.limit)
            return roll_up(
                scan,
                request.start,
                request.stop,
                request.limit,
                request.delimiter,
                request.prefix_len,
            )

        def on_read(result: _Found | None, error: str) -> None:
            if result is None:
                reply(Failed(error))
            else:
                rows = [
                    row if row.flags & CHOSEN else self._with_newest_flag(row) for row in result[0]
                ]
                self._rows.reply_when_durable(_DURABLE, reply, Page(rows, result[1]))

        self._reads.submit(work, on_read)

    def _with_newest_flag(self, found: ScanRow) -> ScanRow:
        """Returns the stored row, with the chosen flag added if the cache has it for the same ballot."""
        row = self._rows.cache.get(found.row)
        if (
            row is not None
            and row.register is not None
            and row.register.chosen
            and row.register.ballot.pack() == found.ballot
        ):
            return replace(found, flags=found.flags | CHOSEN)
        return found

    def _scan_uploads(self, request: ScanUploads, reply: ReplyTo) -> None:
        stop = end_of(object_row(request.bucket, b""))

        def on_read(rows: list[RowKey] | None, error: str) -> None:
            if rows is None:
                reply(Failed(error))
            else:
                more = RowKey(rows[-1] + b"\0") if len(rows) == request.limit else None
                page = Page([ScanRow(row, None, 0, b"") for row in rows], more)
                self._rows.reply_when_durable(_DURABLE, reply, page)

        self._reads.submit(lambda index: index.uploads(request.start, stop, request.limit), on_read)
