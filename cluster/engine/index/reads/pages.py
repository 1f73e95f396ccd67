"""Paginated queries that healing runs on an index, for chosen rows, tombstones, and parts of closed uploads.

The results may be stale, so healing reads the chosen state from a quorum before it removes anything.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress

import msgspec

from cluster.base.ids import RowKey, UploadId
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.rows import HeadRow, IndexReads
from cluster.layout.partitions import KeySpace
from cluster.register.acceptor import Control
from cluster.register.anti_entropy import ListRows, RowAt, RowKind, RowPage
from cluster.register.holdings import Holdings
from cluster.register.keys import bucket_of, end_of_prefix, owner_row, part_upload, parts_span
from cluster.register.messages import CHOSEN, Failed, ReplyTo, Withdraw
from cluster.register.order import DELETIONS_KEPT_MS
from cluster.register.records import decode_state

_BUCKETS_AT_A_TIME = 64


class IndexPages:
    """Serves ListRows requests. Rows of deleted buckets are omitted, because DeletedBuckets removes them."""

    def __init__(self, control: Control, reads: GroupRead) -> None:
        self._control = control
        self._reads = reads

    def show(self, request: ListRows, holdings: Holdings, reply: ReplyTo) -> Withdraw:
        """Reads one page from the index, and replies with the rows of the requested kind on which the drive votes."""

        def work(index: IndexReads) -> RowPage:
            page = _FINDERS[request.kind](request, index)
            if request.key_space == KeySpace.SYSTEM:
                return page
            voted = find_voted_rows(holdings, [named.row for named in page.rows])
            return RowPage([named for named in page.rows if named.row in voted], page.next)

        def on_read(page: RowPage | None, error: str) -> None:
            reply(Failed(error) if page is None else self._without_deleted(page))

        return self._reads.submit_scan(work, on_read)

    def _without_deleted(self, page: RowPage) -> RowPage:
        dead = self._control.dead
        return RowPage(
            [named for named in page.rows if bucket_of(named.row) not in dead], page.next
        )


def _find_chosen(request: ListRows, index: IndexReads) -> RowPage:
    """Returns those of the next rows that have the chosen flag."""
    listed = index.scan_flags(request.start, request.stop, request.limit)
    chosen = [RowAt(row, ballot) for row, ballot, flags in listed if flags & CHOSEN]
    return RowPage(chosen, _row_after(listed[-1][0]) if len(listed) == request.limit else None)


def _find_tombstones(request: ListRows, index: IndexReads) -> RowPage:
    """Returns the old tombstones. One that remembers deleted replicas must be older by DELETIONS_KEPT_MS."""
    rows, following = index.tombstones(
        request.start, request.stop, request.before_ms, request.limit
    )
    young = [
        named.row for named in rows if named.ballot.hlc >= request.before_ms - DELETIONS_KEPT_MS
    ]
    kept = set()
    for row, head in index.heads(young).items():
        with suppress(msgspec.DecodeError):  # a corrupt row remembers nothing
            if head is not None and decode_state(head.state).deleted:
                kept.add(row)
    return RowPage([named for named in rows if named.row not in kept], following)


def _find_stray_parts(request: ListRows, index: IndexReads) -> RowPage:
    """Returns the part rows whose upload is not listed as open in the row of their object."""
    heads, following = _part_heads(request, index)
    owners = index.heads(list({owner_row(head.row) for head in heads}))
    still_open = {row: _open_uploads(head) for row, head in owners.items()}
    strays = [
        RowAt(head.row, head.ballot)
        for head in heads
        if part_upload(head.row) not in still_open.get(owner_row(head.row), ())
    ]
    return RowPage(strays, following)


def _part_heads(request: ListRows, index: IndexReads) -> tuple[list[HeadRow], RowKey | None]:
    """Returns part rows and the cursor for the next page. Corrupt rows are skipped, since repair handles them.

    The part rows of a bucket are contiguous, so the scan jumps from one such range to the next, at the cost of one
    extra row read per bucket.
    """
    parts: list[HeadRow] = []
    cursor = request.start
    for _ in range(_BUCKETS_AT_A_TIME):
        ahead = index.checked_heads(cursor, None, 1)
        if not ahead:
            return parts, None
        bucket = bucket_of(ahead[0][0])
        start, stop = parts_span(bucket)
        remaining = request.limit - len(parts)
        heads = index.checked_heads(max(cursor, start), stop, remaining)
        parts += [head for _, head in heads if head is not None]
        if len(heads) == remaining:
            return parts, _row_after(heads[-1][0])
        beyond = end_of_prefix(bucket)
        if beyond is None:
            return parts, None
        cursor = RowKey(beyond)
    return parts, cursor  # a bare bucket id sorts before all rows of that bucket


def _open_uploads(head: HeadRow | None) -> set[UploadId]:
    """Returns the uploads that the row of a key lists as open, or none if the row is corrupt."""
    if head is None:
        return set()
    try:
        return {upload.upload_id for upload in decode_state(head.state).uploads}
    except msgspec.DecodeError:
        return set()


def _row_after(row: RowKey) -> RowKey:
    return RowKey(row + b"\0")


_FINDERS: dict[RowKind, Callable[[ListRows, IndexReads], RowPage]] = {
    RowKind.CHOSEN: _find_chosen,
    RowKind.TOMBSTONE: _find_tombstones,
    RowKind.STRAY_PART: _find_stray_parts,
}


def find_voted_rows(holdings: Holdings, rows: Sequence[RowKey]) -> set[RowKey]:
    """Returns those of the stored rows on which the drive votes."""
    return {row for row in rows if holdings.votes_on(row)}
