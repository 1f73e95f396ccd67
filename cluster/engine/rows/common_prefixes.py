"""Pure logic for listings with a delimiter, which returns one row per common prefix and skips the others."""

from collections.abc import Callable

from msgspec.structs import replace

from cluster.base.ids import RowKey
from cluster.register.keys import end_of_prefix
from cluster.register.messages import ScanRow

ROWS_SEEN = 16_384  # rows read per page at most, even if the page is then short
_PAGE_ROWS = 128  # rows per read of the index at most
_FIRST_ROWS = 16
_SEEK_ROWS = 4  # rows per read while the common prefixes are large

# Takes a start, a stop and a limit, and returns rows and the next cursor.
type ScanPage = Callable[[RowKey, RowKey | None, int], tuple[list[ScanRow], RowKey | None]]


def roll_up(
    scan: ScanPage,
    start: RowKey,
    stop: RowKey | None,
    limit: int,
    delimiter: bytes,
    prefix_len: int,
    has_time: Callable[[], bool] = lambda: True,
) -> tuple[list[ScanRow], RowKey | None]:
    """Scans a range, representing each common prefix by its first row that is live or not known to be chosen.

    Returns the rows and the next cursor, which is None at the end of the range. It seeks past a large prefix, which
    thus costs about one page of the index, and reads small prefixes and plain keys in bulk.

    `delimiter` is searched for after the first `prefix_len` bytes of a row key. The page has at most `limit` rows, and
    ends early when `has_time` returns False.
    """
    listed: list[ScanRow] = []
    cursor: RowKey | None = start
    rows_requested = 0
    read_size = _FIRST_ROWS
    while cursor is not None and len(listed) < limit and rows_requested < ROWS_SEEN:
        read_size = min(read_size, _PAGE_ROWS, ROWS_SEEN - rows_requested)
        page, cursor = scan(cursor, stop, read_size)
        rows_requested += read_size
        skip_to = b""  # the rows before this key belong to a common prefix that is listed already
        not_skipped = 0
        for row in page:
            if row.row < skip_to:
                continue
            not_skipped += 1
            if len(listed) == limit:
                return listed, row.row
            delimiter_offset = row.row.find(delimiter, prefix_len)
            if delimiter_offset < 0:
                listed.append(row)
            elif _may_be_live(row):
                listed.append(replace(row, rolled_up=True))
                prefix_end = end_of_prefix(row.row[: delimiter_offset + len(delimiter)])
                if prefix_end is None:  # no key sorts after this prefix
                    return listed, None
                skip_to = prefix_end
        if cursor is not None and cursor < skip_to:
            cursor = RowKey(skip_to)
        if not has_time():
            break
        read_size = _plan_next_read(read_size, len(page), not_skipped)
    return listed, cursor


def _may_be_live(row: ScanRow) -> bool:
    """Returns False only for a row that is intact, known to be chosen, and without a live version."""
    return row.live or not row.chosen or row.ballot is None


def _plan_next_read(requested: int, returned: int, used: int) -> int:
    """Returns how many rows to read next, given how many of the last read's rows were not skipped."""
    is_in_large_prefix = used == 1 and returned > 1
    if is_in_large_prefix:
        return _SEEK_ROWS
    return 8 * (used or requested)
