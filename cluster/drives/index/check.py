"""Reads a whole index in pages, and finds rows that are damaged, and shards that records name and the drive lacks."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any

import apsw
import attrs
import msgspec

from cluster.base.ids import DataId, RowKey
from cluster.drives.index.rows import HeadRow, ShardRow, body_crc, unpack_bodies
from cluster.drives.index.sqlite import Index
from cluster.register.keys import owner_row
from cluster.register.messages import CHOSEN
from cluster.register.records import decode_state, named_parts

_ROW_BYTES = 200  # of a register's row, beside its state; roughly


@attrs.define
class CheckedHeads:
    """The result for a page of registers."""

    size: int = 0  # bytes that were read
    next: RowKey | None = None  # where the next page begins; None: this was the last one
    bad_rows: list[RowKey] = attrs.field(factory=list)
    bad_bodies: list[tuple[RowKey, int]] = attrs.field(factory=list)  # and their rowids
    lacking: dict[DataId, RowKey] = attrs.field(factory=dict)  # and their owners


class IndexCheck(Index):
    """Another connection to the index: long reads hold up no client. For worker threads."""

    def check_pages(self) -> None:
        """Read every page that is in use, and check its checksum and structure. Raises apsw.Error."""
        finding = self._one("PRAGMA quick_check(1)")[0]
        if f"error code={apsw.SQLITE_IOERR_DATA}" in finding:
            raise apsw.exception_for(apsw.SQLITE_IOERR_DATA)  # as any other read of the page would
        if finding != "ok":
            raise apsw.CorruptError(finding.splitlines()[-1])

    def check_heads(self, start: RowKey, limit: int, set_id: int, old_ms: int) -> CheckedHeads:
        """Check a page of registers with their bodies, and whether this drive of a set has the shards that they name.

        `old_ms`: shards of states that are younger may still come.
        """
        page = CheckedHeads()
        owners: dict[DataId, RowKey] = {}
        with self._snapshot():
            heads = self.checked_heads(start, None, limit)
            for row, head in heads:
                if head is None:
                    page.bad_rows.append(row)
                    continue
                bodies = self._check_bodies(head, page)
                page.size += _ROW_BYTES + len(head.state) + sum(map(len, bodies.values()))
                if head.flags & CHOSEN and head.ballot.hlc <= old_ms:
                    owners |= dict.fromkeys(_named_data(head, bodies, set_id), owner_row(row))
            page.lacking = {data_id: owners[data_id] for data_id in self.lacking(list(owners))}
        if len(heads) == limit:
            page.next = RowKey(heads[-1][0] + b"\0")
        return page

    def _check_bodies(self, head: HeadRow, page: CheckedHeads) -> dict[bytes, bytes]:
        bodies: dict[bytes, bytes] = {}
        for body, rowid in unpack_bodies(head.bodies).items():
            data = self.body(rowid)
            if data is None:
                page.bad_bodies.append((head.row, rowid))
            else:
                bodies[body] = data
        return bodies

    def check_shards(
        self, after: DataId, before: DataId | None, limit: int
    ) -> list[tuple[ShardRow, bool]]:
        """The shards of the next `limit` bodies, in order. False: it lies in a row that fails its checksum."""
        stop, values = (
            ("", (after, limit)) if before is None else ("AND data_id < ? ", (after, before, limit))
        )
        found: list[Any] = self._db.execute(
            "SELECT data_id, position, owner, bytes, digests, body, data, crc FROM shard LEFT JOIN body ON id = body "
            f"WHERE data_id IN (SELECT DISTINCT data_id FROM shard WHERE data_id > ? {stop}ORDER BY data_id LIMIT ?) "
            "ORDER BY data_id, position",
            values,
        ).fetchall()
        return [
            (
                ShardRow(
                    data_id=data_id, position=position, owner=owner, payload_bytes=size, digests=digests, body=body
                ),
                body is None or (data is not None and len(data) == size and body_crc(body, data) == crc),
            )
            for data_id, position, owner, size, digests, body, data, crc in found
        ]  # fmt: skip

    def shard_bytes(self, after: DataId, before: DataId | None) -> int:
        """Bytes of all shards between these bodies. Reads their rows."""
        stop, values = ("", (after,)) if before is None else (" AND data_id < ?", (after, before))
        return int(self._one(f"SELECT total(bytes) FROM shard WHERE data_id > ?{stop}", values)[0])

    def file_bytes(self) -> int:
        """Bytes of the index's own pages."""
        return int(self._one("PRAGMA page_count")[0]) * int(self._one("PRAGMA page_size")[0])

    def ends(self) -> tuple[DataId, DataId] | None:
        """The oldest and the newest body with a shard here; None: there is none."""
        found = self._one(
            "SELECT (SELECT min(data_id) FROM shard), (SELECT max(data_id) FROM shard)"
        )
        return None if found[0] is None else (DataId(found[0]), DataId(found[1]))

    @contextmanager
    def _snapshot(self) -> Iterator[None]:
        """All reads of the block see the same commits."""
        self._db.execute("BEGIN")
        try:
            yield
        finally:
            self._db.execute("ROLLBACK")


def _named_data(head: HeadRow, bodies: dict[bytes, bytes], set_id: int) -> Sequence[DataId]:
    """The bodies that a record names and whose shards lie in this set."""
    with suppress(msgspec.DecodeError):  # the record's own checksum is right: readers report it
        parts = named_parts(decode_state(head.state), bodies.get)
        return [part.data_id for part in parts if part.set_id == set_id]
    return ()
