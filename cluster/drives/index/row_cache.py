"""A drive caches rows in memory, each in its newest state, durable or not yet. Bounded by bytes.

All changes of rows go through the cache, so it is never outdated. A row that is not durable yet stays in it.
"""

from collections import OrderedDict
from collections.abc import Callable, Mapping

import msgspec

from cluster.base.ids import RowKey, UploadId
from cluster.drives.index.rows import HeadRow, unpack_bodies
from cluster.register.messages import CHOSEN
from cluster.register.records import BodyId, Register, Version, decode_state

_ROW_OVERHEAD = 800  # bytes of Python objects around a row, measured roughly


class Row(msgspec.Struct, eq=False, gc=False):
    """One register on this drive. `register` None: the stored row is corrupt.

    The cycle collector does not look at rows, of which there are tens of thousands: nothing in them refers back.
    """

    register: Register | None
    body_rowids: dict[BodyId, int]
    seq: int  # the batch that makes the state durable
    cost: int  # bytes of memory
    flag_seq: int = 0  # the batch that makes the chosen flag durable, too
    lacks_flag: bool = False  # no batch has the flag yet: see ChosenFlags
    body_data: dict[BodyId, bytes] = {}  # as far as it is in memory
    # The rest says what the accepted state replaced. It is discarded when this state is chosen.
    superseded: tuple[Version, ...] = ()
    # Versions with part lists that a newer state does not have, and the rowids of the lists:
    old_lists: tuple[tuple[Version, int], ...] = ()
    has_old_lists: bool = False  # `body_rowids` has part lists of earlier states
    closed_uploads: tuple[UploadId, ...] = ()
    has_gap: bool = False  # the drive missed states between the last chosen one here and this one

    def __post_init__(self) -> None:
        self.flag_seq = self.seq

    def is_stored(self, durable: int) -> bool:
        """Whether the index has the row as it is here, when batch `durable` is committed."""
        return not self.lacks_flag and self.seq <= durable and self.flag_seq <= durable


class RowCache:
    """Evicts the least recently used rows first, but never one whose batch is not durable."""

    def __init__(self, budget_bytes: int) -> None:
        self._budget = budget_bytes
        self._rows: OrderedDict[RowKey, Row] = OrderedDict()
        self._bytes = 0
        # The row, if it is cached. Each message asks, so no call of Python lies between.
        self.get: Callable[[RowKey], Row | None] = self._rows.get

    def get_or_put_back(self, key: RowKey, row: Row) -> Row:
        """The cached row; where there is none, `row` is cached again, which was evicted in this very tick."""
        cached = self._rows.get(key)
        if cached is None:
            cached = self._rows[key] = row
            self._bytes += row.cost
        return cached

    def note_use(self, key: RowKey) -> None:
        """A client has read the row: it is evicted last."""
        if key in self._rows:
            self._rows.move_to_end(key)

    def put(self, key: RowKey, row: Row) -> None:
        """Cache a row. Call `trim` afterwards."""
        old = self._rows.pop(key, None)
        if old is not None:
            self._bytes -= old.cost
        row.cost += _ROW_OVERHEAD + len(key)
        self._rows[key] = row
        self._bytes += row.cost

    def charge(self, row: Row, cost: int) -> None:
        """Count more bytes for a row that has grown."""
        row.cost += cost
        self._bytes += cost

    def put_again(self, key: RowKey, row: Row, cost: int) -> None:
        """Cache a row that has changed, and now takes `cost` bytes. Call `trim` afterwards."""
        if self._rows.get(key) is row:
            cost += _ROW_OVERHEAD + len(key)
            self._bytes += cost - row.cost
            row.cost = cost
            self._rows.move_to_end(key)
        else:
            row.cost = cost
            self.put(key, row)

    def drop(self, key: RowKey) -> None:
        """Remove a row from the cache."""
        row = self._rows.pop(key, None)
        if row is not None:
            self._bytes -= row.cost

    def evict(self, key: RowKey, durable: int) -> None:
        """Remove a row from the cache, unless the index lacks something of it."""
        row = self._rows.get(key)
        if row is not None and row.is_stored(durable):
            self.drop(key)

    def trim(self, durable: int) -> bool:
        """Evict the oldest rows until the rest fits the budget; False: the next one waits for its chosen flag."""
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
        """Evict all rows but those of which the index lacks something."""
        kept = [(key, row) for key, row in self._rows.items() if not row.is_stored(durable)]
        self._rows.clear()
        self._rows.update(kept)
        self._bytes = sum(row.cost for row in self._rows.values())


def decode_row(head: HeadRow | None, data: Mapping[int, bytes]) -> Row:
    """Decode a stored row. None, or a state that cannot be decoded, gives a corrupt row. `data`: bodies, by rowid."""
    if head is None:
        return Row(None, {}, 0, 0)
    try:
        state = decode_state(head.state)
    except msgspec.DecodeError:
        return Row(None, {}, 0, 0)
    register = Register(ballot=head.ballot, state=state, chosen=bool(head.flags & CHOSEN))
    bodies = unpack_bodies(head.bodies)
    row = Row(register, bodies, 0, len(head.state))
    if data:
        row.body_data = {body: data[rowid] for body, rowid in bodies.items() if rowid in data}
        row.cost += sum(map(len, row.body_data.values()))
    if not register.chosen:
        # What it replaced is not known after an eviction or a restart: the ring of the state tells enough.
        row.has_gap = True
        row.has_old_lists = len(bodies) > len(state.body_ids())
        row.closed_uploads = tuple(done.upload_id for done in state.done)
    return row
