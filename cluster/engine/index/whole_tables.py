"""Reads the tables of an index piece by piece, and verifies that they agree with each other. All calls block.

The checksum of a page covers neither its number nor its age. An index whose pages are from different times, as after a
lost write or a copy of the open file, is therefore revealed only by its content.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from itertools import accumulate, pairwise
from typing import Any, NamedTuple

import apsw
import crc32c
import msgspec

from cluster.engine.index.check import TREES, TreeKey, find_table_damage
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.losses import LOSSES
from cluster.engine.index.rows import body_crc, unpack_bodies
from cluster.engine.index.sqlite import Index
from cluster.engine.index.totals import COMPARE_TOTALS
from cluster.engine.os_errors import DamagedIndexError

# Each table follows those that its changes read (see CHANGE_STATEMENTS). `usage` is derived from `head`.
TABLES = ("head", "shard", "heal", "upload", "hint", "garbage", "note", "fence", "body", "ctl")
_PIECE_ROWS = 1024
_PIECE_BYTES = 512 << 10


class TablePiece(NamedTuple):
    """The rows of a table that follow the key `after`, as they were after the commit with that number."""

    table: str
    after: TreeKey
    rows: list[tuple[Any, ...]]
    commit: int

    @property
    def has_placeholder(self) -> bool:
        """Whether a row stands for a register that is lost (I35)."""
        return self.table == "head" and not all(row[3] for row in self.rows)


def select_after(table: str, after: TreeKey) -> str:
    """Returns the SQL that follows FROM for the rows after a key, whose values are its parameters."""
    marks = ",".join("?" * len(after))
    return f"{table} WHERE ({TREES[table][0]}) > ({marks})" if after else table


def read_pieces(index: Index) -> Iterator[TablePiece]:
    """Yields all rows of TABLES, verified. Each piece has a short transaction of its own. Raises apsw.Error."""
    db = index.connection
    for table in TABLES:
        key_columns = TREES[table][0].count(",") + 1
        after: TreeKey = ()
        is_last = False
        while not is_last:
            db.execute("BEGIN")
            try:
                rows, is_last = _read_rows(db, table, after)
                keys = [after, *(row[:key_columns] for row in rows)]
                if any(first >= second for first, second in pairwise(keys)):
                    raise DamagedIndexError(f"the rows of its table `{table}` are out of order")
                _check_rows(db, table, rows)
                commit = int(index.value(COMMIT_SEQ) or 0)
            except (TypeError, ValueError) as error:
                raise DamagedIndexError(f"its table `{table}` has rows of another") from error
            finally:
                if db.in_transaction:
                    db.execute("ROLLBACK")
            yield TablePiece(table, after, rows, commit)
            after = keys[-1]


def check_totals(index: Index) -> None:
    """Raises apsw.Error unless the totals are those of the registers, all of which it reads in one transaction."""
    if not index.connection.execute(COMPARE_TOTALS).get:
        raise DamagedIndexError("it has other objects than its totals say")


def check_whole(index: Index) -> None:
    """Verifies the structure and the content of an index that is not in service. Raises apsw.Error."""
    # The repair of a page leaves unused pages, and references to lost rows.
    was_repaired = index.value(LOSSES) is not None
    # The scope is either a table, or the number of findings after which a check of all tables stops.
    for scope in TABLES if was_repaired else ("3",):
        if finding := find_table_damage(index.connection, scope):
            raise DamagedIndexError(f"its pages do not fit together ({finding.splitlines()[-1]})")
    if not was_repaired:
        check_totals(index)
        for _ in read_pieces(index):
            pass


def _read_rows(
    db: apsw.Connection, table: str, after: TreeKey
) -> tuple[list[tuple[Any, ...]], bool]:
    """Returns the rows of a table after a key, up to the size of a piece, and whether they are the last.

    Each query returns its whole result as one JSON value, because a step for each row would wait for the GIL each time.
    The first query gets the columns, the second the sizes of the rows, and the third the rows that fit.
    """

    def read(value: str, source: str, *arguments: Any) -> Any:
        sql = f"SELECT json_group_array({value}) FROM {source}"
        return msgspec.json.decode(db.execute(sql, arguments).get)

    is_blob = dict(read("json_array(name, type = 'BLOB')", "pragma_table_info(?)", table))
    span = f"{select_after(table, after)} ORDER BY {TREES[table][0]} LIMIT ?"
    size = "+".join(f"ifnull(length({name}), 0)" for name in is_blob)
    sizes = read("size", f"(SELECT {size} AS size FROM {span})", *after, _PIECE_ROWS)
    if not sizes:
        return [], True
    count = max(1, bisect_right(list(accumulate(sizes)), _PIECE_BYTES))
    values = ",".join(_select_for_json(name, is_blob=blob) for name, blob in is_blob.items())
    rows = read(f"json_array({values})", f"(SELECT * FROM {span})", *after, count)
    columns = [
        _decode_blobs(column) if blob else column
        for blob, column in zip(is_blob.values(), zip(*rows, strict=True), strict=True)
    ]
    is_last = count == len(sizes) and count < _PIECE_ROWS
    return list(zip(*columns, strict=True)), is_last


def _select_for_json(column: str, *, is_blob: bool) -> str:
    """Returns SQL for the value of a column, with a BLOB in hexadecimal. A value of the wrong type becomes NULL."""
    if is_blob:
        return f"iif(typeof({column}) = 'blob', hex({column}), NULL)"
    return f"iif(typeof({column}) = 'blob', NULL, {column})"


def _decode_blobs(column: Sequence[str | None]) -> list[bytes | None]:
    return [None if text is None else bytes.fromhex(text) for text in column]


def _check_rows(db: apsw.Connection, table: str, rows: Sequence[tuple[Any, ...]]) -> None:
    """Raises DamagedIndexError if one of these rows fails its checksum, or refers to a body row that is absent."""
    body_rowids: set[int] = set()
    is_intact = True
    if table == "head":
        for key, ballot, _, state, bodies, crc, *_ in rows:
            is_placeholder = not state  # it fails its checksum on purpose (I35)
            is_intact &= is_placeholder or crc == crc32c.crc32c(key + ballot + state + bodies)
            body_rowids.update(unpack_bodies(bodies).values())
    elif table == "shard":
        body_rowids = {body for *_, body in rows if body is not None}
    elif table == "body":
        is_intact = all(crc == body_crc(rowid, data) for rowid, data, crc in rows)
    if not is_intact:
        raise DamagedIndexError(f"a row of its table `{table}` fails its checksum")
    if not body_rowids:
        return
    sql = "SELECT count(*) FROM body WHERE id IN (SELECT value FROM json_each(?))"
    present = db.execute(sql, (msgspec.json.encode(body_rowids).decode(),)).get
    if present != len(body_rowids):
        raise DamagedIndexError(f"its table `{table}` refers to data that it lacks")
