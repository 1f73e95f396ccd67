"""The tables of a drive's index, which are described in docs/formats/drive-index.md.

Head rows are small and hold the state of a register. Bodies (inline objects, long part lists, and shards of up to 64
KiB) are appended to a separate rowid table, so that updating a head row never rewrites them. The text is SQLite's
dialect, from which ext/postgres derives its own tables.
"""

from collections.abc import Iterator, Sequence
from typing import Any, Protocol

SCHEMA_VERSION = 1
INDEX_SCHEMA = """
CREATE TABLE head(row BLOB PRIMARY KEY, ballot BLOB NOT NULL, flags INTEGER NOT NULL, state BLOB NOT NULL,
                  bodies BLOB NOT NULL, crc INTEGER NOT NULL,
                  numbers INTEGER NOT NULL, bytes INTEGER NOT NULL, surplus INTEGER NOT NULL,
                  tiered INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE usage(bucket BLOB PRIMARY KEY, objects INTEGER, versions INTEGER, delete_markers INTEGER,
                   uploads INTEGER, bytes INTEGER, quota_bytes INTEGER, tiered_bytes INTEGER) WITHOUT ROWID;
CREATE TABLE body(id INTEGER PRIMARY KEY, data BLOB NOT NULL, crc INTEGER NOT NULL);
CREATE TABLE upload(row BLOB PRIMARY KEY) WITHOUT ROWID;
CREATE TABLE shard(data_id BLOB, position INTEGER, owner BLOB NOT NULL, bytes INTEGER NOT NULL, digests BLOB,
                   body INTEGER, PRIMARY KEY(data_id, position)) WITHOUT ROWID;
CREATE TABLE heal(data_id BLOB, position INTEGER, owner BLOB NOT NULL, reason TEXT NOT NULL,
                  PRIMARY KEY(data_id, position)) WITHOUT ROWID;
CREATE TABLE hint(row BLOB PRIMARY KEY, missed INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE garbage(data_id BLOB PRIMARY KEY, due_ms INTEGER NOT NULL) WITHOUT ROWID;
CREATE INDEX garbage_due ON garbage(due_ms);
CREATE TABLE fence(bucket BLOB PRIMARY KEY, epoch INTEGER NOT NULL, dead INTEGER NOT NULL) WITHOUT ROWID;
CREATE TABLE ctl(name TEXT PRIMARY KEY, value BLOB NOT NULL) WITHOUT ROWID;
CREATE TABLE note(kind INTEGER, data_id BLOB, due_ms INTEGER NOT NULL, rank BLOB NOT NULL,
                  packed BLOB NOT NULL, PRIMARY KEY(kind, data_id)) WITHOUT ROWID;
CREATE INDEX note_due ON note(kind, due_ms);
CREATE INDEX gone ON head(row, ballot) WHERE flags & 5 = 5;
CREATE INDEX outbox ON head(row) WHERE flags & 8 = 8;
"""


class SqlRows(Protocol):
    """The result of a query."""

    def __iter__(self) -> Iterator[Any]: ...

    def fetchall(self) -> list[Any]:
        """Returns the rows as tuples."""
        ...


class SqlConnection(Protocol):
    """A connection to a database that has these tables."""

    def execute(self, sql: str, arguments: Sequence[Any] = ..., /) -> SqlRows:
        """Runs a query whose parameters are question marks."""
        ...


class IndexVersionError(Exception):
    """The index was written by another version of storectl."""
