"""The in-memory cache of a drive's register rows, limited by size in bytes.

Every change to a row goes through the cache, so the cache always has the newest state. A row cannot be evicted until
that state is durable.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping

import msgspec

from cluster.base.ids import RowKey, UploadId
from cluster.engine.index.rows import HeadRow, unpack_bodies
from cluster.register.holdings import TAG_BITS
from cluster.register.messages import CHOSEN
from cluster.register.records import BodyId, Register, Version, decode_state

_ROW_OVERHEAD = 800  # approximate bytes of Python objects per row (measured)


class Row(msgspec.Struct, eq=False, gc=False):
    """The cached state of one register. `register` is None if the stored row is corrupt.

    Rows are hidden from the cycle collector, because there are tens of thousands and they form no reference cycles.
    """

    register: Register | None
    body_rowids: dict[BodyId, int]
    seq: int  # the batch that makes the state durable
    cost: int  # bytes of memory
    tag: int = 0  # see cluster.register.holdings
    flag_seq: int = 0  # the batch that makes the chosen flag durable, too
    lacks_flag: bool = False  # the flag is not in any batch yet; see ChosenFlags
    body_data: dict[BodyId, bytes] = {}  # the bodies that are in memory
    # The remaining fields track what the accepted state replaced, which is discarded once that state is chosen.
    superseded: tuple[Version, ...] = ()
    # Replaced versions that have part lists, each with the rowid of its list.
    old_lists: tuple[tuple[Version, int], ...] = ()
    has_old_lists: bool = False  # `body_rowids` has part lists of earlier states
    closed_uploads: tuple[UploadId, ...] = ()
    has_gap: bool = False  # the drive missed states since the last one it saw chosen

    def __post_init__(self) -> None:
        self.flag_seq = self.seq

    def is_stored(self, durable: int) -> bool:
        """Returns whether the row, including its chosen flag, is in the index once batch `durable` is committed."""
        return not self.lacks_flag and self.seq <= durable and self.flag_seq <= durable


class RowCache:
    """An LRU cache of rows that never evicts a row before it is durable."""

    def __init__(self, budget_bytes: int) -> None:
        self._budget = budget_bytes
        self._rows: OrderedDict[RowKey, Row] = OrderedDict()
        self._bytes = 0
        # Bound directly to the dict's method, because every message calls it.
        self.get: Callable[[RowKey], Row | None] = self._rows.get

    def get_or_put_back(self, key: RowKey, row: Row) -> Row:
        """Returns the cached row, or reinserts and returns `row`, which must have been evicted during this tick."""
        cached = self._rows.get(key)
        if cached is None:
            cached = self._rows[key] = row
            self._bytes += row.cost
        return cached

    def note_use(self, key: RowKey) -> None:
        """Marks the row as most recently used."""
        if key in self._rows:
            self._rows.move_to_end(key)

    def put(self, key: RowKey, row: Row) -> None:
        """Caches a row. Call `trim` afterwards."""
        old = self._rows.pop(key, None)
        if old is not None:
            self._bytes -= old.cost
        row.cost += _ROW_OVERHEAD + len(key)
        self._rows[key] = row
        self._bytes += row.cost

    def charge(self, row: Row, cost: int) -> None:
        """Adds `cost` bytes to the size of a cached row that has grown."""
        row.cost += cost
        self._bytes += cost

    def put_again(self, key: RowKey, row: Row, cost: int) -> None:
        """Caches a modified row whose size is now `cost` bytes. Call `trim` afterwards."""
        if self._rows.get(key) is row:
            cost += _ROW_OVERHEAD + len(key)
            self._bytes += cost - row.cost
            row.cost = cost
            self._rows.move_to_end(key)
        else:
            row.cost = cost
            self.put(key, row)

    def drop(self, key: RowKey) -> None:
        """Removes a row from the cache, even if it is not durable."""
        row = self._rows.pop(key, None)
        if row is not None:
            self._bytes -= row.cost

    def evict(self, key: RowKey, durable: int) -> None:
        """Removes a row from the cache if it is durable."""
        row = self._rows.get(key)
        if row is not None and row.is_stored(durable):
            self.drop(key)

    def trim(self, durable: int) -> bool:
        """Evicts the oldest rows to meet the budget. Returns False if an unwritten chosen flag blocks the eviction."""
        while self._bytes > self._budget and self._rows:
            key = next(iter(self._rows))
            row = self._rows[key]
            if row.lacks_flag:
                return False
            if not row.is_stored(durable):
                return True  # the next commit trims again
            del self._rows[key]
            self._bytes -= row.cost
        return True

    def clear(self, durable: int) -> None:
        """Evicts all rows that are durable."""
        kept = [(key, row) for key, row in self._rows.items() if not row.is_stored(durable)]
        self._rows.clear()
        self._rows.update(kept)
        self._bytes = sum(row.cost for row in self._rows.values())


def decode_row(head: HeadRow | None, data: Mapping[int, bytes], flags: int = 0) -> Row:
    """Decodes a stored row. The result is marked corrupt if `head` is None or cannot be decoded.

    `data` holds any bodies that were read along with the row, by rowid. `flags` are those of a corrupt row.
    """
    tag = (flags if head is None else head.flags) & TAG_BITS
    if head is None:
        return Row(None, {}, 0, 0, tag)
    try:
        state = decode_state(head.state)
    except msgspec.DecodeError:
        return Row(None, {}, 0, 0, tag)
    register = Register(ballot=head.ballot, state=state, chosen=bool(head.flags & CHOSEN))
    bodies = unpack_bodies(head.bodies)
    row = Row(register, bodies, 0, len(head.state), tag)
    if data:
        row.body_data = {body: data[rowid] for body, rowid in bodies.items() if rowid in data}
        row.cost += sum(map(len, row.body_data.values()))
    if not register.chosen:
        # After an eviction or restart we no longer know what this state replaced, so we rely on its op ring.
        row.has_gap = True
        row.has_old_lists = len(bodies) > len(state.body_ids())
        row.closed_uploads = tuple(done.upload_id for done in state.done)
    return row
