"""Opens the schema of a drive for one node, and commits its batches. Everything here blocks.

One connection holds an advisory lock on the schema, and makes every commit that is acknowledged or deletes data. It is
never reestablished: when it is lost, the lock is lost, and the drive leaves service and is opened anew. Each of its
transactions also verifies that the drive has the owner and the last commit that this process expects.
"""

import errno
import threading
from collections.abc import Sequence
from contextlib import ExitStack

import attrs
import psycopg

from cluster.base.errors import ConfigError
from cluster.engine.index.group_commit import COMMIT_SEQ
from cluster.engine.index.incarnations import INCARNATIONS
from cluster.engine.index.rows import Batch
from cluster.engine.local.kinds.storage import SCRUB, DriveOpening, resume_commits
from cluster.engine.os_errors import ErrorClass, classify_error
from cluster.state.locations import DriveUrl
from ext.postgres.address import look_up_hosts, parse_schema_address
from ext.postgres.connections import (
    PgSession,
    SessionPool,
    check_server,
    connect_session,
    find_start_time,
    identify_tables,
    translating_errors,
)
from ext.postgres.dialect import render_literal, translate_batch
from ext.postgres.index import PostgresIndex
from ext.postgres.schema import UPDATE_TOTALS, read_identity_row

# The first key is "STCT". The wait lets the server end the session of a node that has just been killed.
_LOCK = """
SET LOCAL lock_timeout = '2s';
SELECT pg_advisory_lock(x'53544354'::integer, oid::integer) FROM pg_namespace WHERE nspname = current_schema()"""


@attrs.define
class OwnerClaim:
    """The random token by which one process marks a schema as its own, and whether it has done so."""

    token: bytes
    is_stored: bool = False


def require_synchronous_commit(session: PgSession) -> bool:
    """Makes the session's commits durable, whatever the server's setting becomes. Returns whether it was off."""
    ((level,),) = session.execute("SHOW synchronous_commit")
    wanted = "on" if level == "off" else level
    session.execute("SELECT set_config('synchronous_commit', $1, false)", (wanted,))
    return bool(level == "off")


class PostgresStorage:
    """The DriveStorage in a schema. The methods raise OSError.

    Raises:
        ConfigError: The server refuses the node or is unsafe, or another node has the drive or has had it since this
            process last did.
        OSError: The server does not answer.
    """

    def __init__(self, url: DriveUrl, opening: DriveOpening, claim: OwnerClaim) -> None:
        self.root = url
        self._address = parse_schema_address(url)
        self._claim = claim
        self.is_out_of_space = False
        self.may_retry = False
        self._writing = threading.Lock()
        with ExitStack() as on_error, translating_errors():
            writer_address = look_up_hosts(self._address)
            self._writer = connect_session(writer_address)
            on_error.callback(self._writer.close)
            self.was_asynchronous = require_synchronous_commit(self._writer)
            self._take_ownership(opening)
            self.instance = identify_tables(self._writer)
            self.pool = SessionPool(self._address, writer_address, find_start_time(self._writer))
            on_error.callback(self.pool.close)
            index = self.open_reader()
            self._last_commit = index.value(COMMIT_SEQ)
            self.durable, self.rollback = resume_commits(
                index, self.apply, opening.drive, opening.acknowledged
            )
            self.control = index.control()
            self.last_body = index.last_body()
            self.scrub = index.value(SCRUB)
            self.has_changes = index.has_changes()
            self.incarnations = index.value(INCARNATIONS)
            on_error.pop_all()

    def _take_ownership(self, opening: DriveOpening) -> None:
        self._check_identity(opening)  # a fenced node must not take the lock from its successor
        try:
            self._writer.execute(_LOCK)
        except psycopg.errors.LockNotAvailable:
            if self._claim.is_stored:
                raise OSError("the server has not ended an earlier session yet") from None
            raise ConfigError(
                f"{self.root} is in use by another storectl process: stop that one first. If its machine has "
                "failed, the server notices that within 20 seconds"
            ) from None
        self._check_identity(opening)
        self._writer.execute("UPDATE storectl_drive SET owner = $1", (self._claim.token,))
        self._writer.execute(UPDATE_TOTALS.encode())
        self._claim.is_stored = True

    def _check_identity(self, opening: DriveOpening) -> None:
        identity = read_identity_row(self._writer, self._address.schema)
        if identity is None or identity.drive != opening.drive:
            raise ConfigError(f"{self.root} no longer holds this drive")
        if self._claim.is_stored and identity.owner != self._claim.token:
            # The caches of this process do not know what the other node has written.
            raise ConfigError(
                f"another node has taken over {self.root}, or it was restored from a backup, so this node no longer "
                "uses it. Stop one of the two nodes, and restart this one if it is to continue"
            )

    def apply(self, batch: Batch) -> None:
        """See DriveStorage."""
        statements = translate_batch(batch)
        with self._writing:
            try:
                self._commit(statements)
            except OSError as error:
                self.is_out_of_space = error.errno == errno.ENOSPC
                self.may_retry = classify_error(error) is ErrorClass.TRANSIENT
                raise
            self._last_commit = batch.ctl.get(COMMIT_SEQ, self._last_commit)

    def clean_up(self, statements: Sequence[str]) -> None:
        """Runs statements as the owner of the drive, in one transaction that need not be durable."""
        with self._writing:
            self._commit(["SET LOCAL synchronous_commit = off", *statements])

    def check_session(self) -> None:
        """Raises OSError or ConfigError unless this process still owns the drive, and the server is still safe."""
        with self._writing, translating_errors():
            self._commit(())
            check_server(self._writer, self._address)

    def _commit(self, statements: Sequence[str]) -> None:
        """Sends statements as one query, which PostgreSQL runs in one transaction."""
        token, last_commit = map(render_literal, (self._claim.token, self._last_commit))
        query = ";\n".join((f"SELECT check_owner({token}, {last_commit})", *statements))
        with translating_errors():
            self._writer.execute(query.encode(), prepare=False)

    def drop_cache(self) -> None:
        """Does nothing, because the server has the cache."""

    def open_reader(self) -> PostgresIndex:
        """See DriveStorage."""
        return PostgresIndex(self.pool)

    open_check = open_reader

    def close(self, *, checkpoint: bool = True) -> None:
        """See DriveStorage."""
        self.pool.close()

    def release(self) -> None:
        """Ends the session that holds the lock."""
        self._writer.close()
