"""Finds the versions that were deleted by their ids. They leave no trace in a bucket, but one in a node's history."""

from collections.abc import Callable, Iterable

from cluster.admin.api.feed import DeletionRecord, LostRecord
from cluster.admin.api.rewind import DeletedVersions, GetDeletedVersions
from cluster.admin.service import AdminContext
from cluster.base.clock import MAX_SKEW_MS, Ballot
from cluster.layout.names import name_of
from cluster.register.keys import LAST_ORDER
from cluster.register.version_ids import ORDER_BYTES, version_of_text
from cluster.state.directory import HISTORY
from ext.audit.history_operation import wait_settled
from ext.audit.history_search import LOSS_MARK, decode_records, scan_history
from ext.rewind.dates import calibrate_dates, utc_text

_PAGE_KEYS = 1000
_VERSION_MARK = b'"version_id":"'


async def find_deleted_versions(
    context: AdminContext, request: GetDeletedVersions
) -> DeletedVersions:
    """Returns a page of what all nodes have recorded, or only this node's if the request was forwarded."""
    pages, silent = await context.ask_nodes(request, lambda: _search_here(context, request))
    unknown = [
        f"node {name} is away, or runs a version that cannot search its history" for name in silent
    ]
    return merge_pages([*pages.values(), DeletedVersions({}, gaps=unknown)])


def merge_pages(pages: Iterable[DeletedVersions]) -> DeletedVersions:
    """Returns the first keys of several results, as far as all of them reach. Pure."""
    orders: dict[str, bytes] = {}
    ends = []
    gaps: list[str] = []
    for page in pages:
        for key, order in page.orders.items():
            orders[key] = max(order, orders.get(key, order))
        if page.last is not None:
            ends.append(page.last)
        gaps += page.gaps
    if len(orders) > _PAGE_KEYS:
        ends.append(sorted(orders)[_PAGE_KEYS - 1])
    last = min(ends, default=None)
    covered = {key: order for key, order in orders.items() if last is None or key <= last}
    return DeletedVersions(covered, last, gaps)


async def _search_here(context: AdminContext, request: GetDeletedVersions) -> DeletedVersions:
    node = context.node
    gaps = [f"cannot be written: {why}" for why in await wait_settled(node)]
    search = DeletionSearch(request, calibrate_dates(node.core))
    try:
        begun = await scan_history(node.state_disk.state.path / HISTORY, "deletions", search.add)
    except OSError as error:
        gaps.append(f"cannot be read: {error}")
    else:
        if begun is None:
            gaps.append("does not say how far back it reaches")
        elif (begun_ms := int(1000 * begun.timestamp())) > search.needed_ms:
            gaps.append(f"reaches back only to {utc_text(begun_ms)}")
    if search.lost_ms:
        gaps.append(f"has a gap before {utc_text(search.lost_ms)}")
    name = name_of(node.layout, node.core.me)
    named = [f"the history of node {name} {gap}" for gap in gaps]
    return merge_pages([search.found, DeletedVersions({}, gaps=named)])


class DeletionSearch:
    """Collects a page of the result from the lines of a history, in bounded memory and without I/O.

    Attributes:
        found: The result so far.
        needed_ms: The time from which the history must be complete.
        lost_ms: The time of the latest note of lost records since then, or 0.
    """

    def __init__(self, request: GetDeletedVersions, date_of_hybrid: Callable[[int], int]) -> None:
        self._request = request
        self._date_of_hybrid = date_of_hybrid
        self.found = DeletedVersions({})
        self.needed_ms = max(request.since_ms, request.created_ms)
        self.lost_ms = 0

    def add(self, lines: bytes) -> None:
        """Takes a block of whole lines."""
        if not _is_relevant(lines):
            return
        pages = []
        for record in decode_records(filter(_is_relevant, lines.splitlines())):
            time_ms = int(1000 * record.time.timestamp())
            if time_ms < self.needed_ms:
                continue
            if isinstance(record, LostRecord):
                self.lost_ms = max(self.lost_ms, time_ms)
            elif isinstance(record, DeletionRecord) and (order := self._find_order(record)):
                pages.append(DeletedVersions({record.key: order}))
        if pages:
            self.found = merge_pages([self.found, *pages])

    def _find_order(self, record: DeletionRecord) -> bytes | None:
        """Returns the highest order key that a deleted version may have had, or None if it does not matter."""
        request = self._request
        is_in_page = record.key.startswith(request.prefix) and record.key > request.after
        # What lifecycle rules may have removed follows from the settings of the bucket.
        if record.bucket != request.bucket or not is_in_page or record.operation == "Lifecycle":
            return None
        try:
            order = version_of_text(record.version_id or "")
        except ValueError:
            return None  # no version has such an id
        if len(order) != ORDER_BYTES:
            return (
                LAST_ORDER  # the id of a null version, or one from MinIO, does not show its place
            )
        written_ms = self._date_of_hybrid(Ballot.unpack(order).hlc)
        return None if written_ms > request.since_ms + MAX_SKEW_MS else order


def _is_relevant(lines: bytes) -> bool:
    return _VERSION_MARK in lines or LOSS_MARK in lines
