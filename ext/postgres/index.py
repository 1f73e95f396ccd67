"""Runs the reads of a drive's index in PostgreSQL. All calls block, and raise OSError."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from cluster.base.ids import BucketId
from cluster.engine.index.check import SqlChecks
from cluster.engine.index.totals import TOTAL_COLUMNS, total_suffix, unpack_total
from cluster.register.counts import NO_COUNTS, Counts, add_counts
from ext.postgres.connections import PgSession, SessionPool, fetch_rows, translating_errors
from ext.postgres.dialect import translate_query

_TOTALS = f"SELECT bucket, {', '.join(TOTAL_COLUMNS)} FROM usage WHERE bucket IN"


class _Rows(list[Any]):
    def fetchall(self) -> list[Any]:
        return self


class _Queries:
    """An SqlConnection that borrows a connection for each query, unless it has a `session` for a transaction."""

    def __init__(self, pool: SessionPool) -> None:
        self.pool = pool
        self.session: PgSession | None = None

    def execute(self, sql: str, arguments: Sequence[Any] = ()) -> _Rows:
        if self.session is None:
            return _Rows(self.pool.fetch(translate_query(sql), arguments))
        return _Rows(fetch_rows(self.session, translate_query(sql), arguments))


class PostgresIndex(SqlChecks[_Queries]):
    """A reader of the index, for one thread."""

    def __init__(self, pool: SessionPool) -> None:
        super().__init__(_Queries(pool))

    def close(self) -> None:
        """Does nothing, because the pool owns the connections."""

    def drop_cache(self, above_bytes: int = 0) -> None:
        """Does nothing, because the server has the cache."""

    def totals(self, buckets: Sequence[BucketId], tags: Sequence[int] = (0,)) -> list[Counts]:
        """See IndexReads."""
        keys = [[bucket + total_suffix(tag) for tag in tags] for bucket in buckets]
        rows = self._among(_TOTALS, [key for bucket_keys in keys for key in bucket_keys])
        totals = {key: unpack_total(Counts(*counts)) for key, *counts in rows}
        return [
            add_counts(totals.get(key, NO_COUNTS) for key in bucket_keys) for bucket_keys in keys
        ]

    def spare_bytes(self) -> int:
        """Returns 0, because the drive does not measure its space."""
        return 0

    def file_bytes(self) -> int:
        """See SqlChecks."""
        return int(self._one("SELECT pg_table_size('head') + pg_table_size('body')")[0])

    @contextmanager
    def _snapshot(self) -> Iterator[None]:
        with translating_errors(), self._db.pool.borrow() as session:
            session.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            self._db.session = session
            try:
                yield
            finally:
                self._db.session = None
            session.execute("COMMIT")  # after an error, the pool closes the connection instead
