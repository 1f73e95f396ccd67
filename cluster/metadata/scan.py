"""Lists rows by quorum, merging the pages of several drives and taking the newest copy of each row.

A drive's page is complete for all rows below its `next`, so the pages of Qr drives are jointly complete below the
smallest `next`. A drive is asked once for all its partitions, and enough drives are asked that each partition
has Qr of them. A row that is corrupt, or not known to be chosen, is resolved by its own quorum read.

With a delimiter, a drive returns one witness row per common prefix: the first row that is live or not known to be
chosen. A live witness on which all queried drives agree proves that the prefix exists. Otherwise the prefix is searched
for a live row, because an unchosen tombstone on a minority of drives may hide a chosen live row.

Drives omit rows that they know to be dead, so that a listing does not pay for deleted objects. At least one of any Qr
drives holds the newest chosen state of a row, so a row that all of them omit is dead. If only some omit it, they may
hold a newer tombstone or may have missed the row. The scan then requests dead rows as well, until all drives return the
same rows again.
"""

import math
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from operator import itemgetter

import msgspec
import trio
from msgspec.structs import replace

from cluster.base.clock import Ballot
from cluster.base.errors import CorruptRowError, QuorumError
from cluster.base.ids import BucketId, RowKey
from cluster.base.supervision import run_together
from cluster.layout.partitions import KeySpace
from cluster.layout.position_set import PositionSet
from cluster.metadata.cover import AskCover, CoverQuery
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.register.holdings import TAG_SHIFT
from cluster.register.keys import end_of, object_row
from cluster.register.lone_states import may_be_purged
from cluster.register.messages import (
    CHOSEN,
    GONE,
    KEEPS_VERSIONS,
    LIVE,
    Page,
    Scan,
    ScanRow,
    ScanUploads,
    Skip,
)
from cluster.register.partitions import key_space_of
from cluster.register.records import KeyState, decode_state, encode_state

_PAGE_ROWS = 1024  # enough for an S3 page of 1000 keys and a look at the next row
_RESOLVED_AT_ONCE = 64
# A page is never cut below this length. Clients test with a few keys whether a directory exists or is empty, and many
# of them then ignore that the page is truncated.
_SHORTEST_PAGE = 10
_SLICE_ROWS = 64  # to request at least, after the drives have cut a page short
_FIRST_UPLOADS = 4  # rows in the first page of a scan of the uploads below a prefix
_FLAGS_WITHOUT_TAG = (1 << TAG_SHIFT) - 1


class ScannedRow(msgspec.Struct, frozen=True, gc=False):
    """A row with its chosen state or, if `prefix_end` is set, the common prefix `row`."""

    row: RowKey
    encoded: bytes
    prefix_end: RowKey | None = None

    @property
    def state(self) -> KeyState | None:
        """The state, which is decoded on every access, or None for a common prefix."""
        return decode_state(self.encoded) if self.prefix_end is None else None


class Span(msgspec.Struct, frozen=True, kw_only=True):
    """The range [start, stop) of one bucket's rows to scan. A `stop` of None means the end of the index."""

    start: RowKey
    stop: RowKey | None
    bucket_epoch: int
    delimiter: bytes = b""
    prefix_len: int = 0
    owner: RowKey | None = None  # if given, all rows of the range are in the partition of this one
    # Omits the rows that would raise CorruptRowError. Only for work that concludes nothing from their absence.
    skips_corrupt: bool = False


def is_page_due(entries: int, deadline: float) -> bool:
    """Returns whether a page with so many entries should end, because the Trio time `deadline` has passed.

    A listing returns a short page rather than let its client time out, but never one of very few entries.
    """
    return entries > _SHORTEST_PAGE and trio.current_time() >= deadline


class Scanner:
    """Scans ranges of rows, and merges the pages of the drives. It keeps the timing of one listing's queries."""

    def __init__(self, registers: RegisterClient, deadline: float = math.inf) -> None:
        """Without a `deadline` (see `is_page_due`), every page but the last is full."""
        self._registers = registers
        self._deadline = deadline
        self._query_seconds = 0.0  # the duration of the last query
        self.skipped: set[RowKey] = set()  # by `Span.skips_corrupt`, also beyond the end of a page

    async def scan(
        self, span: Span, limit: int, *, only_live: bool = True
    ) -> tuple[list[ScannedRow], RowKey | None]:
        """Returns up to `limit` rows in order, and the start of the next page, or None after the last page.

        Tombstones are always omitted. With `only_live`, so are all other rows without a live version.

        Raises:
            QuorumError: A partition has no read quorum. An incomplete page is never returned.
            CorruptRowError: A row cannot be read from a quorum because copies of it are corrupt or lost.
            StaleBucketError: The bucket is fenced at a higher epoch than that of the span.
        """
        return await self.scan_without(span, limit, Skip.NOT_LIVE if only_live else Skip.GONE)

    async def scan_without(
        self, span: Span, limit: int, skip_dead: Skip
    ) -> tuple[list[ScannedRow], RowKey | None]:
        """Like `scan`. The drives omit the rows that `skip_dead` selects, but a few of these may be returned."""
        only_live = skip_dead is Skip.NOT_LIVE
        page: list[ScannedRow] = []
        cursor: RowKey | None = span.start
        skip = skip_dead  # which rows the drives omit
        wanted = limit  # how many rows the next query asks for
        while cursor is not None and len(page) < limit and not self._is_due(page):
            if span.stop is not None and cursor >= span.stop:
                return page, None
            ask = partial(_make_scan, span, cursor, min(_PAGE_ROWS, wanted), skip)
            query = await self._query_unless_lost(span, ask, page)
            if query is None:
                break
            # If one page is not enough, many more may be needed. But what a drive reads beyond the slowest is wasted.
            wanted = min(4 * wanted, max(4 * _count_complete(query), _SLICE_ROWS))

            plain = _plain_page(query) if skip is skip_dead else None
            if plain is not None:
                cursor = _add_plain_rows(page, plain, limit)
                continue

            cursor, merged_rows = _complete_rows(query)
            if skip is Skip.NOTHING:
                merged_rows = _doubt_lone_rows(merged_rows, self._registers.clock.tick().hlc)
                if all(merged.is_on_all for merged in merged_rows):  # the drives agree again
                    skip = skip_dead
            self._repair_stale_copies(merged_rows)
            resolved = await self._resolve_rows(span, merged_rows, only_live=only_live)
            stopped_at = _add_resolved_rows(page, merged_rows, resolved, limit, skip)
            if stopped_at is not None:
                if len(page) == limit:
                    return page, stopped_at
                # Some drives have omitted this row. Only their dead rows can show whether they have a newer tombstone.
                cursor = stopped_at
                skip = Skip.NOTHING
            cursor = _skip_last_prefix(page, cursor)
        return page, cursor

    async def scan_uploads(
        self,
        bucket: BucketId,
        bucket_epoch: int,
        start: bytes,
        limit: int,
        *,
        prefix: bytes = b"",
        skips_corrupt: bool = False,
    ) -> tuple[list[ScannedRow], RowKey | None]:
        """Returns object rows with open uploads, with their chosen states, in order of keys. See Span.skips_corrupt.

        The request to the drives names no end. With a `prefix`, their pages therefore begin short, and then grow.
        """
        stop = end_of(object_row(bucket, prefix))
        span = Span(
            start=object_row(bucket, max(start, prefix)),
            stop=stop,
            bucket_epoch=bucket_epoch,
            skips_corrupt=skips_corrupt,
        )
        page: list[ScannedRow] = []
        cursor: RowKey | None = span.start
        wanted = min(limit, _FIRST_UPLOADS) if prefix else limit
        while cursor is not None and len(page) < limit:
            ask = partial(_make_upload_scan, bucket, bucket_epoch, cursor, wanted)
            cursor, merged_rows = _complete_rows(await self._query(span, ask))
            wanted = min(limit, 4 * wanted)
            if cursor is not None and cursor >= stop:
                cursor = None
            for merged in merged_rows:
                if merged.row >= stop:
                    return page, None
                if len(page) == limit or self._is_due(page):
                    return page, merged.row
                scanned = await self._read_row(span, merged, only_live=False)
                if scanned is None:
                    continue
                state = scanned.state
                if state is not None and state.uploads:
                    page.append(scanned)
        return page, cursor

    def _is_due(self, page: Sequence[ScannedRow]) -> bool:
        return is_page_due(len(page), self._deadline)

    def _repair_stale_copies(self, merged_rows: Sequence[_MergedRow]) -> None:
        """Announces the chosen state of the rows that all drives have returned, but not in that state.

        A drive that has omitted a row may have purged it, so only a quorum read of that row leads to a repair.
        """
        for merged in merged_rows:
            if merged.is_chosen and merged.is_on_all and not merged.is_agreed:
                assert merged.newest.ballot is not None
                self._registers.announce_chosen(merged.row, Ballot.unpack(merged.newest.ballot))

    async def _query(self, span: Span, ask: AskCover) -> CoverQuery:
        """Asks enough drives for a page of the span. The time that this takes sets the delay of the next hedge."""
        begun = trio.current_time()
        query = await self._registers.query_key_space(
            key_space_of(span.start), ask, span.owner, usual_seconds=self._query_seconds
        )
        self._query_seconds = trio.current_time() - begun
        return query

    async def _query_unless_lost(
        self, span: Span, ask: AskCover, page: Sequence[ScannedRow]
    ) -> CoverQuery | None:
        """Like `_query`, but returns None instead of raising CorruptRowError if `page` can be returned as it is.

        It can if it has rows, and the scanner has a deadline and may therefore return short pages. The client then gets
        the rows before the lost range, and only its request for the next page fails.
        """
        try:
            return await self._query(span, ask)
        except CorruptRowError:
            if page and self._deadline < math.inf:
                return None
            raise

    async def _resolve_rows(
        self, span: Span, merged_rows: Sequence[_MergedRow], *, only_live: bool
    ) -> Sequence[ScannedRow | None]:
        """Returns what the listing shows for each merged row, in the same order, with None for a row that it omits.

        A row that is not known to be chosen needs a quorum read, and a doubtful common prefix needs a search. These run
        concurrently, because a crash loses the chosen flags of the last second, and most of a page may then need one.
        """
        resolved: list[ScannedRow | None] = [None] * len(merged_rows)
        needing_reads: list[int] = []
        resolved_until = b""  # drives with other partitions have other witnesses of a prefix
        for index, merged in enumerate(merged_rows):
            if merged.rolled_up:
                if merged.row < resolved_until:
                    continue
                resolved_until = _common_prefix(span, merged.row).prefix_end or b""
            if merged.is_chosen and not merged.rolled_up:
                resolved[index] = _visible_row(merged.newest, only_live=only_live)
            elif merged.rolled_up and merged.is_agreed and merged.newest.live:
                resolved[index] = _common_prefix(span, merged.row)
            else:
                needing_reads.append(index)
        pending = iter(needing_reads)

        async def resolve() -> None:
            for index in pending:
                merged = merged_rows[index]
                if merged.rolled_up:
                    resolved[index] = await self._resolve_prefix(span, merged)
                else:
                    resolved[index] = await self._read_row(span, merged, only_live=only_live)

        if needing_reads:
            workers = [resolve] * min(len(needing_reads), _RESOLVED_AT_ONCE)
            await run_together(*workers)
        return resolved

    async def _read_row(
        self, span: Span, merged: _MergedRow, *, only_live: bool
    ) -> ScannedRow | None:
        """Resolves a row by a quorum read. Returns None if the listing omits it."""
        row = merged.row
        try:
            state = (await self._registers.read(RegisterRef(row, span.bucket_epoch))).state
        except QuorumError as error:
            if merged.newest.ballot is not None:
                raise  # an intact copy exists, so corruption is not known to be the cause
            if span.skips_corrupt:
                self.skipped.add(row)
                return None
            raise CorruptRowError from error
        is_hidden = state.live is None if only_live else state.is_tombstone
        return None if is_hidden else ScannedRow(row, encode_state(state))

    async def _resolve_prefix(self, span: Span, merged: _MergedRow) -> ScannedRow | None:
        """Returns the common prefix of the witness `merged` if any row below it is live, and otherwise None."""
        prefix = _common_prefix(span, merged.row)
        inside = Span(
            start=max(prefix.row, span.start),
            stop=prefix.prefix_end,
            bucket_epoch=span.bucket_epoch,
        )
        live, _ = await self.scan(inside, 1, only_live=True)
        return prefix if live else None


def _make_scan(
    span: Span, start: RowKey, limit: int, skip: Skip, epoch: int, fraction: float
) -> Scan:
    """Builds the request for one drive, which votes on `fraction` of the rows, so that all return `limit` in total."""
    # Every drive may have a witness of every common prefix.
    rows = limit if span.delimiter else _share_of(limit, fraction)
    return Scan(
        start=start,
        stop=span.stop,
        limit=rows,
        epoch=epoch,
        bucket_epoch=span.bucket_epoch,
        delimiter=span.delimiter,
        prefix_len=span.prefix_len,
        skip=skip,
        key_space=key_space_of(span.start),
    )


def _make_upload_scan(
    bucket: BucketId,
    bucket_epoch: int,
    start: RowKey,
    limit: int,
    epoch: int,
    fraction: float,
) -> ScanUploads:
    """Like `_make_scan`, for the rows that have open uploads."""
    return ScanUploads(
        bucket=bucket,
        start=start,
        limit=_share_of(limit, fraction),
        epoch=epoch,
        bucket_epoch=bucket_epoch,
        key_space=KeySpace.OBJECTS,
    )


def _share_of(limit: int, fraction: float) -> int:
    """Returns how many rows to request from a drive that has `fraction` of all rows, if `limit` are wanted in total.

    That is the expected number plus four standard deviations, so that the drive's page rarely ends before the others.
    """
    mean = limit * fraction
    return min(limit, math.ceil(mean + 4 * math.sqrt(mean)) + 2)


class _MergedRow(msgspec.Struct, frozen=True, gc=False):
    """The result of comparing the copies of one row on the queried drives."""

    row: RowKey
    newest: ScanRow
    is_chosen: bool  # the newest copy is known to be chosen, and no copy is corrupt
    is_agreed: bool  # every asked drive has the newest copy, and knows it to be chosen
    rolled_up: bool  # the row is the witness of a common prefix
    is_on_all: bool = True  # every asked drive returned the row
    is_lone: bool = False  # only one of several did, and it is no tombstone

    def is_dead(self, dead: Skip) -> bool:
        """Returns whether the row is certainly dead, which explains why some drives omitted it."""
        return self.is_chosen and dead.hides(self.newest.flags)


def _add_plain_rows(page: list[ScannedRow], plain: Page, limit: int) -> RowKey | None:
    """Fills the page from rows on which all drives agree, and returns where the scan continues."""
    room = limit - len(page)
    page.extend([ScannedRow(row.row, row.encoded) for row in plain.rows[:room]])
    return plain.rows[room].row if len(plain.rows) > room else plain.next


def _add_resolved_rows(
    page: list[ScannedRow],
    merged_rows: Sequence[_MergedRow],
    resolved: Sequence[ScannedRow | None],
    limit: int,
    skip: Skip,
) -> RowKey | None:
    """Appends the visible rows to the page. Returns the row at which it has stopped, or None if it has used all.

    It stops when the page is full, or at a row that some drives have omitted although it is not known to be dead.
    """
    for merged, scanned in zip(merged_rows, resolved, strict=True):
        prefix_end = page[-1].prefix_end if page else None
        if prefix_end is not None and merged.row < prefix_end:
            continue  # another witness of the last common prefix
        if len(page) == limit:
            return merged.row
        was_omitted = skip is not Skip.NOTHING and not (merged.rolled_up or merged.is_on_all)
        if was_omitted and not merged.is_dead(skip):
            return merged.row
        if scanned is not None:
            page.append(scanned)
    return None


def _skip_last_prefix(page: Sequence[ScannedRow], cursor: RowKey | None) -> RowKey | None:
    """Returns the cursor, moved past the common prefix with which the page ends, if it ends with one."""
    prefix_end = page[-1].prefix_end if page else None
    if cursor is None or prefix_end is None:
        return cursor
    return max(cursor, prefix_end)


def _plain_page(query: CoverQuery) -> Page | None:
    """Returns the merged page if all drives agree on every row and it has only chosen live rows, which is typical."""
    first, *others = query.pages.values()
    if all(page == first for page in others):
        page = first
    else:
        horizon = _horizon(query)
        copies = Counter(
            (row.row, row.ballot, row.flags & _FLAGS_WITHOUT_TAG, row.encoded, row.rolled_up)
            for reply in query.pages.values()
            for row in reply.rows
            if horizon is None or row.row < horizon
        )
        count_asked = _count_asked(query)
        if any(count != count_asked(row_key) for (row_key, *_), count in copies.items()):
            return None
        page = Page([ScanRow(*copy) for copy in sorted(copies, key=itemgetter(0))], horizon)
    kinds = {
        (row.flags & _FLAGS_WITHOUT_TAG & ~KEEPS_VERSIONS, row.ballot is None, row.rolled_up)
        for row in page.rows
    }
    plain_kind = (CHOSEN | LIVE, False, False)  # chosen and live, not corrupt, and not a witness
    return page if kinds == {plain_kind} else None


def _horizon(query: CoverQuery) -> RowKey | None:
    """Returns the row key below which the pages are jointly complete, or None if they reach the end."""
    return min((page.next for page in query.pages.values() if page.next is not None), default=None)


def _count_complete(query: CoverQuery) -> int:
    """Estimates how many distinct rows the pages have below their horizon, from the drive whose page ends first."""
    horizon = _horizon(query)
    cover = query.cover
    index, page = next((index, page) for index, page in query.pages.items() if page.next == horizon)
    return len(page.rows) * len(cover.partitions) // len(cover.voted[index])


def _count_asked(query: CoverQuery) -> Callable[[RowKey], int]:
    """Returns a function that counts the drives that have replied for the partition of a row."""
    replied = PositionSet.of(query.pages)
    cover = query.cover
    counts = {
        partition: len(PositionSet(group.members) & replied)
        for partition, group in cover.reads.items()
    }
    distinct = set(counts.values())
    if len(distinct) == 1:  # the usual case, which saves hashing each row
        count = distinct.pop()
        return lambda _: count
    return lambda row: counts[cover.locate(row)]


def _common_prefix(span: Span, row: RowKey) -> ScannedRow:
    """Returns the common prefix that a witness row stands for: its key up to and including the first delimiter."""
    cut = row.index(span.delimiter, span.prefix_len) + len(span.delimiter)
    return ScannedRow(RowKey(row[:cut]), b"", end_of(row[:cut]))


def _visible_row(row: ScanRow, *, only_live: bool) -> ScannedRow | None:
    """Returns a chosen row for the listing, or None if it is a tombstone or, with `only_live`, has no live version."""
    # Not every copy of a chosen row has the flag CHOSEN.
    is_hidden = not row.flags & LIVE if only_live else row.flags & GONE
    return None if is_hidden else ScannedRow(row.row, row.encoded)


def _complete_rows(query: CoverQuery) -> tuple[RowKey | None, list[_MergedRow]]:
    """Returns the row key below which the pages are jointly complete, and the merged rows below it, in order."""
    pages = query.pages
    horizon = _horizon(query)
    first, *others = (page.rows for page in pages.values())
    if all(rows == first for rows in others):
        # Fast path when nothing is being written: whole pages are equal, so rows need no comparison.
        return horizon, [_merge_equal(copy) for copy in first]
    rows: dict[RowKey, list[ScanRow]] = {}
    for page in pages.values():
        for copy in page.rows:
            if horizon is None or copy.row < horizon:
                rows.setdefault(copy.row, []).append(copy)
    count_asked = _count_asked(query)
    return horizon, [_merge_copies(row, rows[row], count_asked(row)) for row in sorted(rows)]


def _merge_equal(copy: ScanRow) -> _MergedRow:
    """Returns the merged form of a row of which all drives have returned the same copy."""
    is_chosen = copy.ballot is not None and copy.flags & CHOSEN != 0
    return _MergedRow(
        row=copy.row,
        newest=copy,
        is_chosen=is_chosen,
        is_agreed=is_chosen,
        rolled_up=copy.rolled_up,
    )


def _merge_copies(row: RowKey, copies: list[ScanRow], asked: int) -> _MergedRow:
    """Compares the copies of a row. `asked` drives of its partition have replied, but some may have omitted it."""
    newest = max(copies, key=lambda copy: copy.ballot or b"")
    none_corrupt = all(copy.ballot is not None for copy in copies)
    is_confirmed_by = [copy.chosen and copy.ballot == newest.ballot for copy in copies]
    is_on_all = len(copies) == asked
    return _MergedRow(
        row=row,
        newest=newest,
        is_chosen=none_corrupt and any(is_confirmed_by),
        is_agreed=none_corrupt and is_on_all and all(is_confirmed_by),
        rolled_up=any(copy.rolled_up for copy in copies),
        is_on_all=is_on_all,
        is_lone=len(copies) == 1 and asked > 1 and not newest.flags & GONE,
    )


def _doubt_lone_rows(rows: Sequence[_MergedRow], now_ms: int) -> list[_MergedRow]:
    """Marks old rows that only one drive has as not known to be chosen, so that a quorum read decides them.

    The other drives may have purged the key. See cluster.register.lone_states. `now_ms` is hybrid time.
    """

    def is_doubtful(merged: _MergedRow) -> bool:
        ballot = merged.newest.ballot
        return (
            merged.is_lone and ballot is not None and may_be_purged(Ballot.unpack(ballot), now_ms)
        )

    return [replace(merged, is_chosen=False) if is_doubtful(merged) else merged for merged in rows]
