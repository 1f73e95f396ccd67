"""Connects to the database, and translates the errors of psycopg to those of a drive. Everything here blocks."""

import errno
import re
from collections import deque
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from datetime import datetime
from typing import Any

import psycopg

from cluster.base.errors import ConfigError
from ext.postgres.address import ALLOW_FSYNC_OFF, SchemaAddress, look_up_hosts

type PgSession = psycopg.Connection[tuple[Any, ...]]

_SESSION_SETTINGS = {
    "standard_conforming_strings": "on",  # see dialect.render_literal
    "default_transaction_isolation": "read committed",
    # The node has its own timeouts, and an idle session holds the lock of the drive.
    "statement_timeout": "0",
    "lock_timeout": "0",
    "idle_session_timeout": "0",
    "transaction_timeout": "0",
    # Every statement has an index for it. Otherwise, a plan that was made for an empty table would outlive its growth.
    "enable_seqscan": "off",
    "enable_bitmapscan": "off",
    "jit": "off",
    # The server frees the lock of a machine that has disappeared after 20 seconds instead of two hours.
    "tcp_keepalives_idle": "10",
    "tcp_keepalives_interval": "2",
    "tcp_keepalives_count": "5",
    "tcp_user_timeout": "20000",
}
_CONFIGURE = """
SELECT set_config(name, value, false) FROM unnest($1::text[], $2::text[]) AS wanted(name, value)
WHERE current_setting(name, true) IS NOT NULL"""
# libpq has no error codes for a failed connection. These messages mean that waiting would not help. In another
# language, a starting node waits and logs the message.
_REFUSED = re.compile(
    r"password|authentication|does not exist|pg_hba|permission denied|not permitted|certificate|invalid .* value"
)
_ERRNOS = {  # by SQLSTATE; all other errors may pass
    "53100": errno.ENOSPC,  # disk_full
    "58030": errno.EIO,  # io_error
    "XX001": errno.EIO,  # data_corrupted
    "XX002": errno.EIO,  # index_corrupted
}
_IDENTIFY_TABLES = """
SELECT oid, 'storectl_drive'::regclass::oid, has_function_privilege('pg_control_system()', 'EXECUTE')
FROM pg_database WHERE datname = current_database()"""


@contextmanager
def translating_errors() -> Iterator[None]:
    """Turns an error of psycopg into an OSError that `classify_error` knows.

    The details of the message are left out, because they may quote the data.
    """
    try:
        yield
    except psycopg.Error as error:
        message = _describe(error)
        code = _ERRNOS.get(error.sqlstate or "")
        if code is None:
            raise OSError(message) from None
        raise OSError(code, message) from None


def _describe(error: psycopg.Error) -> str:
    first_line = (error.diag.message_primary or str(error)).partition("\n")[0]
    return " ".join(first_line.split())


def connect_session(address: SchemaAddress) -> PgSession:
    """Returns a connection in autocommit mode, whose parameters are $1, $2 and so on. Raises OSError or ConfigError."""
    try:
        session = psycopg.connect(
            look_up_hosts(address).conninfo, autocommit=True, cursor_factory=psycopg.RawCursor
        )
    except psycopg.Error as error:
        is_refused = isinstance(error, psycopg.ProgrammingError) or _REFUSED.search(str(error))
        if is_refused:
            raise ConfigError(_describe(error)) from None
        raise OSError(_describe(error)) from None
    with ExitStack() as on_error, translating_errors():
        on_error.callback(session.close)
        settings = _SESSION_SETTINGS | {"search_path": f'"{address.schema}"'}
        session.execute(_CONFIGURE, (list(settings), list(settings.values())))
        check_server(session, address)
        on_error.pop_all()
    return session


def check_server(session: PgSession, address: SchemaAddress) -> None:
    """Raises ConfigError if the server does not make commits durable, and OSError if it accepts none."""
    sql = "SELECT current_setting('fsync'), current_setting('transaction_read_only')"
    ((fsync, read_only),) = session.execute(sql).fetchall()
    if fsync == "off" and not address.allows_fsync_off:
        raise ConfigError(
            "the server runs with fsync = off, so a power failure could destroy the drive. Turn it on, or add the "
            f"option {ALLOW_FSYNC_OFF} to the URL if the server makes commits durable in another way"
        )
    if read_only == "on":
        raise OSError("the database is read-only, as a standby is")


def find_start_time(session: PgSession) -> datetime:
    """Returns when the server was started, which tells it from other servers at the same address."""
    started: datetime = session.execute("SELECT pg_postmaster_start_time()").fetchall()[0][0]
    return started


def identify_tables(session: PgSession) -> str:
    """Returns what tells the drive's tables from a restored dump of them. A standby has the same as its primary."""
    ((database, table, may_ask),) = session.execute(_IDENTIFY_TABLES)
    server = 0
    if may_ask:
        ((server,),) = session.execute("SELECT system_identifier FROM pg_control_system()")
    return f"{server}/{database}/{table}"


class SessionPool:
    """The connections for reads and for the blocks of shards. There are as many as threads have needed at once.

    Their commits do not wait for the disk. A block counts only when the drive's writer has committed the row of its
    shard, and that commit makes all earlier ones of the same server durable. All methods raise OSError.

    They go to `writer_address`, which needs no lookup, because a read that waits for one would look like a hung drive.
    """

    def __init__(
        self, address: SchemaAddress, writer_address: SchemaAddress, server_started: datetime
    ) -> None:
        self._address = address
        self._writer_address = writer_address
        self._server_started = server_started
        self._idle: deque[PgSession] = deque()

    def fetch(self, sql: str, arguments: Sequence[Any] = ()) -> list[Any]:
        """Runs an idempotent statement and returns its rows. It is repeated once if its connection was lost."""
        with translating_errors():
            with self.borrow() as session:
                try:
                    return fetch_rows(session, sql, arguments)
                except psycopg.Error:
                    if not session.broken:
                        raise
            self.close()  # the idle ones have probably been lost, too
            with self.borrow() as session:
                return fetch_rows(session, sql, arguments)

    @contextmanager
    def borrow(self) -> Iterator[PgSession]:
        """Lends a connection for the duration of the block."""
        try:
            session = self._idle.pop()
        except IndexError:
            session = self._connect()
        try:
            yield session
        finally:
            if session.info.transaction_status is psycopg.pq.TransactionStatus.IDLE:
                self._idle.append(session)
            else:
                session.close()

    def _connect(self) -> PgSession:
        try:
            session = self._reach_server()
        except ConfigError as error:
            raise OSError(str(error)) from None
        with ExitStack() as on_error, translating_errors():
            on_error.callback(session.close)
            if find_start_time(session) != self._server_started:
                raise OSError("the server has been restarted or replaced")
            session.execute("SET synchronous_commit = off")
            on_error.pop_all()
        return session

    def _reach_server(self) -> PgSession:
        try:
            return connect_session(self._writer_address)
        except OSError:
            # A proxy that has moved may keep its old connections, such as the writer's, but accept no new ones.
            current = look_up_hosts(self._address)
            if current == self._writer_address:
                raise
        return connect_session(current)

    def close(self) -> None:
        """Closes the idle connections."""
        with suppress(IndexError):
            while True:
                self._idle.pop().close()


def fetch_rows(session: PgSession, sql: str, arguments: Sequence[Any]) -> list[Any]:
    """Runs a statement, and returns its rows or an empty list. Raises psycopg.Error."""
    cursor = session.execute(sql.encode(), arguments, binary=True)
    return [] if cursor.rownumber is None else cursor.fetchall()
