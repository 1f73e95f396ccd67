"""What the types of register messages cannot express: valid row keys, and ranges and pages that fit the wire."""

from msgspec.structs import replace

from cluster.base.ids import RowKey
from cluster.base.wire import Wire, WireError
from cluster.register.anti_entropy import (
    ListHints,
    ListMissing,
    ListRows,
    MissingShardPage,
    RowPage,
    Sync,
    SyncPage,
)
from cluster.register.fields import MAX_ROW
from cluster.register.keys import KINDS, SPILL_ROW_BYTES, end_of_prefix, is_alias, is_part, is_spill
from cluster.register.messages import Page, Scan, ScanUploads

_PART_ROW_BYTES = 16 + 1 + 16 + 2
_WITH_BOUNDS = {Scan, ScanUploads, Sync, ListMissing, ListHints, ListRows, Page, SyncPage, RowPage}


def check_row_keys(message: Wire) -> None:
    """Raises WireError if a received message names a row that a drive could not store."""
    if hasattr(message, "row"):
        _check_row(message.row)
    elif hasattr(message, "rows") and not isinstance(message, Page):  # a listing is not stored
        for named in message.rows:
            _check_row(named.row)
    elif isinstance(message, MissingShardPage):
        for repair in message.repairs:
            _check_row(repair.owner)


def _check_row(row: RowKey) -> None:
    """Raises WireError unless the row key has a known kind and, for a part, spill or alias row, a complete prefix."""
    if is_part(row):
        least_bytes = _PART_ROW_BYTES
    elif is_spill(row) or is_alias(row):
        least_bytes = SPILL_ROW_BYTES
    else:
        least_bytes = 0
    if row[16:17] not in KINDS or len(row) < least_bytes:
        raise WireError("invalid row key")


def fit_bounds[MessageT: Wire](message: MessageT) -> MessageT:
    """Returns the message with bounds of at most MAX_ROW bytes, which divide the rows exactly as its own do.

    A client's prefix or marker can be longer, and so is the position after a row of the maximum length. A peer would
    refuse such a message, and with it all other operations on the same stream.
    """
    if type(message) in _WITH_BOUNDS:
        for name in ("start", "stop", "next"):
            bound = getattr(message, name, None)
            if bound is not None and len(bound) > MAX_ROW:
                message = replace(message, **{name: end_of_prefix(bound[:MAX_ROW])})
    return message


def fit_page(page: Page, max_bytes: int) -> Page:
    """Truncates a page to `max_bytes`, keeping at least one row. `next` is then the first row omitted."""
    size = 0
    for index, row in enumerate(page.rows):
        size += len(row.row) + len(row.encoded) + 64
        if size > max_bytes and index > 0:
            return Page(page.rows[:index], row.row)
    return page
