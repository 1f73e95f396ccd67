"""What cuts have detached from an index, and how its rows come back if the fault passes (ADR 84). All calls block.

SQLite never writes to a detached page, so the page holds the drive's last durable state of each of its rows, unless the
row has been written or deleted since.
"""

from collections.abc import Iterator, Sequence
from typing import NamedTuple

import apsw
import msgspec
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import RowKey
from cluster.engine.index.file_format.btree import Column
from cluster.engine.index.losses import Losses
from cluster.engine.index.rows import Batch, body_crc
from cluster.engine.local.index_damage.pages.cuts import (
    BadPageError,
    Fragment,
    ReadPage,
    read_fragment,
)
from cluster.engine.local.index_damage.pages.shapes import fits_table
from cluster.engine.local.index_damage.pages.tables import LARGE
from cluster.register.holdings import HoldingsRecord

DETACHMENTS = "detachments"  # control value: a list of Detachment in MessagePack, oldest first
_PAGES_AT_A_TIME = 16  # commits wait while they are read


class Detachment(msgspec.Struct, frozen=True, array_like=True):
    """What one cut has detached and could not read. The last four fields concern only `head`."""

    tree: str
    fragments: tuple[Fragment, ...]
    start: RowKey
    stop: RowKey
    ranges: tuple[int, ...] = ()  # the numbers of its lost ranges
    # The rows that have been deleted since, or None if a whole partition has (I9, I31).
    deleted: frozenset[RowKey] | None = frozenset()


class Recovered(NamedTuple):
    """Rows that have become readable again, and what is left of their detachment."""

    rows: Sequence[Sequence[Column]]
    rest: Detachment


_decoder = msgspec.msgpack.Decoder(tuple[Detachment, ...])
_holdings_decoder = msgspec.msgpack.Decoder(HoldingsRecord)


def decode_detachments(stored: bytes | None) -> tuple[Detachment, ...]:
    """Decodes the control value, which most indexes lack. Raises msgspec.DecodeError."""
    return _decoder.decode(stored) if stored else ()


def has_stale_partitions(holdings: bytes | None) -> bool:
    """Returns whether the control value `holdings` names partitions whose rows must not stay on the drive."""
    return bool(holdings and _holdings_decoder.decode(holdings).stale)


def note_deletions(detachment: Detachment, batch: Batch, losses: Losses) -> Detachment:
    """Returns the detachment after a batch, whose deletions must not be undone by the return of an older row."""
    if detachment.tree != "head" or detachment.deleted is None:
        return detachment
    if has_stale_partitions(batch.ctl.get("holdings")):
        return replace(detachment, deleted=None)
    deleted = (row for row, head in batch.heads.items() if head is None and row in losses)
    return replace(detachment, deleted=detachment.deleted.union(deleted))


def list_restorable(detachments: Sequence[Detachment], losses: Losses) -> Iterator[Detachment]:
    """Yields the detachments whose rows may be put back.

    Those of the small tables never are, because these are restored in other ways. One of `head` has to wait while a
    later cut overlaps it, whose rows are newer.
    """
    for index, detachment in enumerate(detachments):
        if detachment.tree == "head":
            later = detachments[index + 1 :]
            if detachment.deleted is None or _overlaps_later_loss(detachment, later, losses):
                continue
        if detachment.tree in LARGE:
            yield detachment


def _overlaps_later_loss(
    detachment: Detachment, later: Sequence[Detachment], losses: Losses
) -> bool:
    """Returns whether a detachment's keys overlap a lost range or a detachment that a later cut has caused."""
    last_own_range = max(detachment.ranges, default=0)
    spans = [(lost.start, lost.stop) for lost in losses.ranges if lost.number > last_own_range]
    spans += [(cut.start, cut.stop) for cut in later if cut.tree == "head"]
    return any(start < detachment.stop and detachment.start < stop for start, stop in spans)


def recover_rows(read: ReadPage, detachment: Detachment) -> Recovered:
    """Reads some pages of a detachment again. It goes depth first, which keeps the list of fragments short."""
    rows: list[Sequence[Column]] = []
    waiting = list(detachment.fragments)
    damaged = []
    pages_read = 0
    while waiting and pages_read < _PAGES_AT_A_TIME:
        fragment = waiting.pop()
        try:
            readable, below = read_fragment(read, fragment)
        except BadPageError:
            damaged.append(fragment)
            continue
        if all(_belongs(row, detachment) for row in readable):
            rows += readable
            waiting += below
            pages_read += 1
        else:
            damaged.append(fragment)
    return Recovered(rows, replace(detachment, fragments=(*reversed(damaged), *waiting)))


def _belongs(row: Sequence[Column], detachment: Detachment) -> bool:
    """Returns whether a row that has become readable can be one of those that this detachment has lost.

    A row of a misplaced page cannot, nor one with zeros at its end, although both pass the checksum of their page.
    """
    match detachment.tree, row:
        case "body", [int(rowid), bytes(data), crc]:
            return body_crc(rowid, data) == crc
        case "head", [bytes(key), *_]:
            return fits_table("head", row) and detachment.start <= key < detachment.stop
    return detachment.tree == "shard" and fits_table("shard", row)


def restore_rows(db: apsw.Connection, recovered: Recovered, losses: Losses) -> Losses:
    """Inserts the rows that nothing has superseded in the open transaction, and returns the losses that remain."""
    rows, rest = recovered
    if rest.tree == "body":
        db.executemany("INSERT OR IGNORE INTO body VALUES (?,?,?)", rows)
        return losses
    if rest.tree == "shard":  # only a file can tell whether the row of a file is still true
        small = [row for row in rows if row[-1] is not None]
        db.executemany("INSERT OR IGNORE INTO shard VALUES (?,?,?,?,?,?)", small)
        return losses
    own = Losses(tuple(lost for lost in losses.ranges if lost.number in rest.ranges))
    for row in rows:
        assert isinstance(row[0], bytes)
        key = RowKey(row[0])
        # A row without a ballot stands for a key that other drives have named, but not supplied.
        db.execute("DELETE FROM head WHERE row=? AND ballot=?", (key, BALLOT_ZERO.pack()))
        had_placeholder = db.changes() > 0
        is_still_lost = key in own and key not in (rest.deleted or ())
        if had_placeholder or is_still_lost:
            db.execute("INSERT OR IGNORE INTO head VALUES (?,?,?,?,?,?,?,?,?,?)", row)
            # The high bits of `numbers` count the row's open uploads.
            sql = "INSERT OR IGNORE INTO upload SELECT row FROM head WHERE row=? AND numbers >> 33"
            db.execute(sql, (key,))
    # The lost ranges end once no fragment is left.
    ended = {} if rest.fragments else dict.fromkeys(rest.ranges, rest.stop)
    return losses.after_refill(ended).with_miscounted(rest.start, rest.stop)
