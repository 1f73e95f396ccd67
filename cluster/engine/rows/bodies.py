"""The body rows of registers, which store inline objects and long part lists separately from the record."""

from collections.abc import Callable, Collection

from cluster.base.ids import RowKey
from cluster.engine.index.group_commit import GroupCommit
from cluster.engine.index.group_read import GroupRead
from cluster.engine.index.row_cache import Row, RowCache
from cluster.engine.rows.queues.missing_rows import MISSING_ROWS_KEPT
from cluster.register.acceptor import WriteRow
from cluster.register.records import BodyId, KeyState


class RowBodies:
    """Reads body rows, and adds or deletes them in the same batch that changes their register."""

    def __init__(
        self, commits: GroupCommit, reads: GroupRead, cache: RowCache, *, last: int
    ) -> None:
        """`last` is the highest rowid that the body table has used."""
        self._commits = commits
        self._reads = reads
        self._cache = cache
        self._next = last + 1
        # The rowids of corrupt bodies, oldest first. One that is dropped from here is detected again at its next read.
        self._corrupt: dict[int, None] = {}

    def mark_corrupt(self, rowid: int) -> None:
        """Notes that a body row is corrupt, so that the next write of its register replaces it.

        The row is not deleted now, because the fault may be transient and this may be the last copy (I38).
        """
        self._corrupt[rowid] = None
        if len(self._corrupt) > MISSING_ROWS_KEPT:
            del self._corrupt[next(iter(self._corrupt))]

    def list_intact(self, row: Row) -> Collection[BodyId]:
        """Returns the ids of the bodies that the drive has for a row, without those that are known to be corrupt."""
        if not self._corrupt:
            return row.body_rowids
        return {body for body, rowid in row.body_rowids.items() if rowid not in self._corrupt}

    def new_rowid(self) -> int:
        """Allocates an unused rowid."""
        self._next += 1
        return self._next - 1

    def read(
        self, key: RowKey, row: Row, body: BodyId, then: Callable[[bytes | None], None]
    ) -> None:
        """Calls `then`, possibly at once, with the body's bytes, or with None if it is missing or unreadable."""
        data = row.body_data.get(body)
        rowid = row.body_rowids.get(body)
        if data is not None or rowid is None:
            then(data)
            return

        def on_read(stored: bytes | None, _: str) -> None:
            # The row may have left the cache during the read, or another read may have loaded the body.
            if stored is not None and body not in row.body_data and self._cache.get(key) is row:
                row.body_data[body] = stored
                self._cache.charge(row, len(stored))
                self._cache.trim(self._commits.durable)
            then(stored)

        self._reads.submit(lambda index: index.body(rowid), on_read)

    def write(self, row: Row, old: KeyState, write: WriteRow) -> None:
        """Adds the bodies that an accepted state introduces, and drops the old ones that it no longer references."""
        if self._corrupt:
            self._drop_corrupt(row, write)
        if write.drop_bodies:
            self._drop_unreferenced(row, old, write)
        rowids = row.body_rowids
        for version in write.register.state.held:
            body = version.body
            if body is not None and body.id not in rowids and body.id in write.message.bodies:
                data = write.message.bodies[body.id]
                rowid = self.new_rowid()
                row.body_data[body.id] = data
                rowids[body.id] = rowid
                self._commits.batch.bodies[rowid] = data

    def _drop_corrupt(self, row: Row, write: WriteRow) -> None:
        """Drops the corrupt bodies that the write supplies, or that its state does not need."""
        needed_but_not_supplied = write.register.state.body_ids().difference(write.message.bodies)
        for body, rowid in list(row.body_rowids.items()):
            if rowid in self._corrupt and body not in needed_but_not_supplied:
                del self._corrupt[rowid]
                del row.body_rowids[body]
                row.body_data.pop(body, None)
                self._drop(rowid)

    def _drop_unreferenced(self, row: Row, old: KeyState, write: WriteRow) -> None:
        """Drops replaced inline bodies.

        Part lists are kept until the new state is chosen, because only then may the data that they list be collected.
        """
        for version in old.held:
            body = version.body
            if body is None or body.id not in write.drop_bodies:
                continue
            is_part_list = body.count > 0
            if is_part_list:
                row.has_old_lists = True
                row.old_lists += ((version, row.body_rowids[body.id]),)
            elif body.id in row.body_rowids:
                row.body_data.pop(body.id, None)
                self._drop(row.body_rowids.pop(body.id))

    def drop_old_lists(self, row: Row, chosen: KeyState) -> bool:
        """Drops the part lists that the chosen state does not reference, and returns whether there were any.

        The data of lists that were replaced before a restart is not collected here. The scan for unreferenced shards
        finds it later.
        """
        unreferenced = row.body_rowids.keys() - chosen.body_ids()
        # SupersededData has yet to read these lists to find their parts, and deletes them afterwards.
        still_to_read = {rowid for _, rowid in row.old_lists}
        row.has_old_lists = False
        for body in unreferenced:
            rowid = row.body_rowids.pop(body)
            row.body_data.pop(body, None)
            if rowid not in still_to_read:
                self._commits.batch.drop_bodies.add(rowid)
        return bool(unreferenced)

    def drop_all(self, row: Row) -> None:
        """Drops all bodies of a row that is being deleted."""
        for rowid in row.body_rowids.values():
            self._drop(rowid)

    def _drop(self, rowid: int) -> None:
        """Deletes a body row in the open batch. One that this batch was to insert is simply not inserted."""
        batch = self._commits.batch
        if batch.bodies.pop(rowid, None) is None:
            batch.drop_bodies.add(rowid)
