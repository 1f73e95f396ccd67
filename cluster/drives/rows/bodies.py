"""A register's body rows hold small objects and long part lists, each beside the record, under its own rowid."""

from collections.abc import Callable

from cluster.base.ids import RowKey
from cluster.drives.index.group_commit import GroupCommit
from cluster.drives.index.group_read import GroupRead
from cluster.drives.index.row_cache import Row, RowCache
from cluster.register.acceptor import WriteRow
from cluster.register.records import BodyId, KeyState


class RowBodies:
    """Reads body rows, and adds and drops them in the batch that changes their register."""

    def __init__(
        self, commits: GroupCommit, reads: GroupRead, cache: RowCache, *, last: int
    ) -> None:
        self._commits, self._reads, self._cache = commits, reads, cache
        self._next = last + 1

    def new_rowid(self) -> int:
        """A rowid that was never used before."""
        self._next += 1
        return self._next - 1

    def read(
        self, key: RowKey, row: Row, body: BodyId, then: Callable[[bytes | None], None]
    ) -> None:
        """Call `then` with the bytes, now or when they are read; None: they are not here, or cannot be read."""
        data = row.body_data.get(body)
        rowid = row.body_rowids.get(body)
        if data is not None or rowid is None:
            then(data)
            return

        def on_read(read: bytes | None, _: str) -> None:
            if read is not None and body not in row.body_data and self._cache.get(key) is row:
                row.body_data[body] = read
                self._cache.charge(row, len(read))
                self._cache.trim(self._commits.durable)
            then(read)

        self._reads.submit(lambda index: index.body(rowid), on_read)

    def write(self, row: Row, old: KeyState, write: WriteRow) -> None:
        """Add the bodies that a decided state brings, and drop those of the old state that it does not refer to."""
        if write.drop_bodies:
            self._drop_unreferenced(row, old, write)
        rowids = row.body_rowids
        for version in write.register.state.versions:
            body = version.body
            if body is not None and body.id not in rowids:
                data = row.body_data[body.id] = write.message.bodies[body.id]
                rowid = rowids[body.id] = self.new_rowid()
                self._commits.batch.bodies[rowid] = data

    def _drop_unreferenced(self, row: Row, old: KeyState, write: WriteRow) -> None:
        """A part list stays until the new state is chosen: only then may the data that it names be collected."""
        for version in old.versions:
            body = version.body
            if body is None or body.id not in write.drop_bodies:
                continue
            if body.count:
                row.has_old_lists = True
                row.old_lists += ((version, row.body_rowids[body.id]),)
            elif body.id in row.body_rowids:
                row.body_data.pop(body.id, None)
                self._drop(row.body_rowids.pop(body.id))

    def drop_old_lists(self, row: Row, chosen: KeyState) -> bool:
        """Drop the part lists that the chosen state does not refer to; False: there is none.

        Of lists from before a restart the data is not collected here: the search for unreferenced shards finds it.
        """
        left = row.body_rowids.keys() - chosen.body_ids()
        still_needed = {rowid for _, rowid in row.old_lists}
        row.has_old_lists = False
        for body in left:
            rowid = row.body_rowids.pop(body)
            row.body_data.pop(body, None)
            if rowid not in still_needed:
                self._commits.batch.drop_bodies.add(rowid)
        return bool(left)

    def drop_all(self, row: Row) -> None:
        """Drop all bodies of a row that is deleted."""
        for rowid in row.body_rowids.values():
            self._drop(rowid)

    def _drop(self, rowid: int) -> None:
        batch = self._commits.batch
        if batch.bodies.pop(rowid, None) is None:
            batch.drop_bodies.add(rowid)
