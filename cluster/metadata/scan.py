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
from cluster.metadata.cover import AskCover, CoverQuery
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.register.holdings import TAG_SHIFT
from cluster.register.keys import end_of, object_row
from cluster.register.lone_states import may_be_purged
from cluster.register.messages import (
    CHOSEN,
    GONE,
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
_FLAGS = (1 << TAG_SHIFT) - 1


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
    """Returns whether a page with so many entries should end, because the Trio time `deadline` has passed."""
    return entries > _SHORTEST_PAGE and trio.current_time() >= deadline


class Scanner:
    """Scans ranges of rows, and merges the pages of the drives."""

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
        """
        found: list[ScannedRow] = []
        cursor: RowKey | None = span.start
        dead = Skip.NOT_LIVE if only_live else Skip.GONE
        skip = dead
        rows = limit
        while cursor is not None and len(found) < limit and not self._is_due(found):
            if span.stop is not None and cursor >= span.stop:
                return found, None
            ask = partial(_scan, span, cursor, min(_PAGE_ROWS, rows), skip)
            query = await self._query_unless_lost(span, ask, found)
            if query is None:
                break
            # If one page is not enough, many more may be needed. But what a drive reads beyond the slowest is wasted.
            rows = min(4 * rows, max(4 * _count_complete(query), _SLICE_ROWS))
            if skip is dead and (plain := _plain_page(query)) is not None:
                remaining = limit - len(found)
                found += [ScannedRow(row.row, row.encoded) for row in plain.rows[:remaining]]
                cursor = plain.rows[remaining].row if len(plain.rows) > remaining else plain.next
                continue
            cursor, merged_rows = _complete_rows(query)
            if skip is Skip.NOTHING:
                merged_rows = _doubt_lone_rows(merged_rows, self._registers.clock.tick().hlc)
                skip = dead if all(merged.is_on_all for merged in merged_rows) else skip
            items = await self._resolve_rows(span, merged_rows, only_live=only_live)
            for merged, item in zip(merged_rows, items, strict=True):
                if found and found[-1].prefix_end is not None and merged.row < found[-1].prefix_end:
                    continue
                if len(found) == limit:
                    return found, merged.row
                if not (
                    merged.rolled_up
                    or merged.is_on_all
                    or skip is Skip.NOTHING
                    or merged.is_dead(dead)
                ):
                    cursor = merged.row
                    skip = Skip.NOTHING
                    break
                if item is not None:
                    found.append(item)
            if found and found[-1].prefix_end is not None and cursor is not None:
                cursor = max(cursor, found[-1].prefix_end)
        return found, cursor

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
        found: list[ScannedRow] = []
        cursor: RowKey | None = span.start
        page = min(limit, _FIRST_UPLOADS) if prefix else limit
        while cursor is not None and len(found) < limit:
            ask = partial(_scan_uploads, bucket, bucket_epoch, cursor, page)
            cursor, merged_rows = _complete_rows(await self._query(span, ask))
            page = min(limit, 4 * page)
            if cursor is not None and cursor >= stop:
                cursor = None
            for merged in merged_rows:
                if merged.row >= stop:
                    return found, None
                if len(found) == limit or self._is_due(found):
                    return found, merged.row
                item = await self._read_row(span, merged, only_live=False)
                if item is not None and (state := item.state) is not None and state.uploads:
                    found.append(item)
        return found, cursor

    def _is_due(self, found: Sequence[ScannedRow]) -> bool:
        return is_page_due(len(found), self._deadline)

    async def _query(self, span: Span, ask: AskCover) -> CoverQuery:
        begun = trio.current_time()
        query = await self._registers.query_key_space(
            key_space_of(span.start), ask, span.owner, usual_seconds=self._query_seconds
        )
        self._query_seconds = trio.current_time() - begun
        return query

    async def _query_unless_lost(
        self, span: Span, ask: AskCover, found: Sequence[ScannedRow]
    ) -> CoverQuery | None:
        """Returns None if a page that may be short has reached a lost range, so that only the next page fails."""
        try:
            return await self._query(span, ask)
        except CorruptRowError:
            if found and self._deadline < math.inf:
                return None
            raise

    async def _resolve_rows(
        self, span: Span, merged_rows: Sequence["_MergedRow"], *, only_live: bool
    ) -> Sequence[ScannedRow | None]:
        """Resolves the rows of a page, running the quorum reads that some of them need concurrently.

        After a crash, most of a page may need one, because a crash loses the chosen flags of the last second.
        """
        items: list[ScannedRow | None] = [None] * len(merged_rows)
        unknown: list[int] = []
        resolved_until = b""  # drives with other partitions have other witnesses of a prefix
        for at, merged in enumerate(merged_rows):
            if merged.rolled_up:
                if merged.row < resolved_until:
                    continue
                resolved_until = _prefix_item(span, merged.row).prefix_end or b""
            if merged.is_chosen and not merged.rolled_up:
                items[at] = _chosen_item(merged.newest, only_live=only_live)
            elif merged.rolled_up and merged.is_agreed and merged.newest.live:
                items[at] = _prefix_item(span, merged.row)
            else:
                unknown.append(at)
        left = iter(unknown)

        async def resolve() -> None:
            for at in left:
                merged = merged_rows[at]
                if merged.rolled_up:
                    items[at] = await self._resolve_prefix(span, merged)
                else:
                    items[at] = await self._read_row(span, merged, only_live=only_live)

        if unknown:
            await run_together(*[resolve] * min(len(unknown), _RESOLVED_AT_ONCE))
        return items

    async def _read_row(
        self, span: Span, merged: "_MergedRow", *, only_live: bool
    ) -> ScannedRow | None:
        row = merged.row
        try:
            state = (await self._registers.read(RegisterRef(row, span.bucket_epoch))).state
        except QuorumError as error:
            if merged.newest.ballot is not None:
                raise
            if span.skips_corrupt:
                self.skipped.add(row)
                return None
            raise CorruptRowError from error
        is_hidden = state.live is None if only_live else state.is_tombstone
        return None if is_hidden else ScannedRow(row, encode_state(state))

    async def _resolve_prefix(self, span: Span, merged: "_MergedRow") -> ScannedRow | None:
        """Searches a common prefix for a live row."""
        item = _prefix_item(span, merged.row)
        inside = Span(
            start=max(item.row, span.start), stop=item.prefix_end, bucket_epoch=span.bucket_epoch
        )
        live, _ = await self.scan(inside, 1, only_live=True)
        return item if live else None


def _scan(span: Span, start: RowKey, limit: int, skip: Skip, epoch: int, fraction: float) -> Scan:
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


def _scan_uploads(
    bucket: BucketId,
    bucket_epoch: int,
    start: RowKey,
    limit: int,
    epoch: int,
    fraction: float,
) -> ScanUploads:
    return ScanUploads(
        bucket=bucket,
        start=start,
        limit=_share_of(limit, fraction),
        epoch=epoch,
        bucket_epoch=bucket_epoch,
        key_space=KeySpace.OBJECTS,
    )


def _share_of(limit: int, fraction: float) -> int:
    """Returns how many of `limit` rows to expect in a fraction of the hashes, plus four standard deviations."""
    mean = limit * fraction
    return min(limit, math.ceil(mean + 4 * math.sqrt(mean)) + 2)


class _MergedRow(msgspec.Struct, frozen=True, gc=False):
    """The result of comparing the copies of one row on the queried drives."""

    row: RowKey
    newest: ScanRow
    is_chosen: bool  # the newest copy is known to be chosen, and no copy is corrupt
    is_agreed: bool  # every asked drive has the newest copy, and knows it to be chosen
    rolled_up: bool
    is_on_all: bool = True  # every asked drive returned the row
    is_lone: bool = False  # only one of several did, and it is no tombstone

    def is_dead(self, dead: Skip) -> bool:
        """Returns whether the row is certainly dead, which explains why some drives omitted it."""
        return self.is_chosen and dead.hides(self.newest.flags)


def _plain_page(query: CoverQuery) -> Page | None:
    """Returns the merged page if all drives agree on every row and it has only chosen live rows, which is typical."""
    first, *others = query.pages.values()
    if all(page == first for page in others):
        page = first
    else:
        horizon = _horizon(query)
        copies = Counter(
            (row.row, row.ballot, row.flags & _FLAGS, row.encoded, row.rolled_up)
            for one in query.pages.values()
            for row in one.rows
            if horizon is None or row.row < horizon
        )
        count_asked = _count_asked(query)
        if any(count != count_asked(copy[0]) for copy, count in copies.items()):
            return None
        page = Page([ScanRow(*copy) for copy in sorted(copies, key=itemgetter(0))], horizon)
    kinds = {(row.flags & _FLAGS, row.ballot is None, row.rolled_up) for row in page.rows}
    return page if kinds == {(CHOSEN | LIVE, False, False)} else None


def _horizon(query: CoverQuery) -> RowKey | None:
    """Returns the row key below which the pages are jointly complete, or None if they reach the end."""
    return min((page.next for page in query.pages.values() if page.next is not None), default=None)


def _count_complete(query: CoverQuery) -> int:
    """Returns about how many rows the pages have below their horizon."""
    horizon = _horizon(query)
    cover = query.cover
    index, page = next(one for one in query.pages.items() if one[1].next == horizon)
    return len(page.rows) * len(cover.partitions) // len(cover.voted[index])


def _count_asked(query: CoverQuery) -> Callable[[RowKey], int]:
    """Returns a function that counts the drives that have replied for the partition of a row."""
    replied = sum(1 << index for index in query.pages)
    cover = query.cover
    counts = {key: (group.members & replied).bit_count() for key, group in cover.reads.items()}
    if len(distinct := set(counts.values())) == 1:
        count = distinct.pop()
        return lambda _: count
    return lambda row: counts[cover.locate(row)]


def _prefix_item(span: Span, row: RowKey) -> ScannedRow:
    cut = row.index(span.delimiter, span.prefix_len) + len(span.delimiter)
    return ScannedRow(RowKey(row[:cut]), b"", end_of(row[:cut]))


def _chosen_item(row: ScanRow, *, only_live: bool) -> ScannedRow | None:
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
    known = copy.ballot is not None and copy.flags & CHOSEN != 0
    return _MergedRow(copy.row, copy, known, known, copy.rolled_up)


def _merge_copies(row: RowKey, copies: list[ScanRow], asked: int) -> _MergedRow:
    newest = max(copies, key=lambda copy: copy.ballot or b"")
    none_corrupt = all(copy.ballot is not None for copy in copies)
    return _MergedRow(
        row,
        newest,
        none_corrupt and any(copy.chosen and copy.ballot == newest.ballot for copy in copies),
        none_corrupt
        and len(copies) == asked
        and all(copy.chosen and copy.ballot == newest.ballot for copy in copies),
        any(copy.rolled_up for copy in copies),
        len(copies) == asked,
        len(copies) == 1 < asked and not newest.flags & GONE,
    )


def _doubt_lone_rows(rows: Sequence[_MergedRow], now_ms: int) -> list[_MergedRow]:
    """Leaves the rows that may have been purged to a quorum read. See cluster.register.lone_states."""

    def is_doubtful(merged: _MergedRow) -> bool:
        ballot = merged.newest.ballot
        return (
            merged.is_lone and ballot is not None and may_be_purged(Ballot.unpack(ballot), now_ms)
        )

    return [replace(merged, is_chosen=False) if is_doubtful(merged) else merged for merged in rows]
