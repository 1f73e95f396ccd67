"""The entry point for drives at postgresql:// URLs."""

from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, closing, contextmanager
from functools import partial

import msgspec
import psycopg

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.kinds.lifetime import run_drive
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.state.locations import DriveUrl
from ext.postgres.address import parse_schema_address
from ext.postgres.connections import PgSession, connect_session, translating_errors
from ext.postgres.drive import PostgresDrive
from ext.postgres.schema import read_identity_row, write_identity_row
from ext.postgres.storage import OwnerClaim, PostgresStorage, require_synchronous_commit


class SynchronousCommitForced(msgspec.Struct, frozen=True):
    """Event: a database has synchronous_commit = off, which the node overrides for its own commits."""

    path: str
    reason: str = "the database has synchronous_commit = off; this node turns it on for its commits"


class PostgresKind:
    """The DriveKind of PostgreSQL."""

    def __init__(self) -> None:
        self._claims: dict[DriveUrl, OwnerClaim] = {}

    def read_format(self, url: DriveUrl) -> bytes | None:
        """See DriveKind."""
        with _connect(url) as (session, schema):
            identity = read_identity_row(session, schema)
        return None if identity is None else identity.document

    def read_layout(self, url: DriveUrl) -> bytes | None:
        """See DriveKind."""
        with _connect(url) as (session, schema):
            if read_identity_row(session, schema) is None:
                return None
            row = session.execute("SELECT value FROM ctl WHERE name = 'layout'").fetchone()
        return None if row is None else bytes(row[0])

    def write_format(self, url: DriveUrl, drive: DriveId, document: bytes) -> None:
        """See DriveKind."""
        with _connect(url) as (session, schema):
            require_synchronous_commit(session)
            write_identity_row(session, schema, drive, document)

    @asynccontextmanager
    async def open_drive(
        self, url: DriveUrl, opening: DriveOpening
    ) -> AsyncIterator[PostgresDrive]:
        """See DriveKind."""
        claim = self._claims.setdefault(url, OwnerClaim(opening.runtime.rng.randbytes(16)))

        def make_drive(storage: PostgresStorage, threads: FileThreads) -> PostgresDrive:
            if storage.was_asynchronous:
                opening.runtime.emit(SynchronousCommitForced(url.name))
            return PostgresDrive(opening, storage, threads)

        open_storage = partial(PostgresStorage, url, opening, claim)
        async with run_drive(opening, open_storage, make_drive) as drive:
            yield drive


@contextmanager
def _connect(url: DriveUrl) -> Iterator[tuple[PgSession, str]]:
    """Yields a new connection and the name of the schema. Raises OSError or ConfigError."""
    address = parse_schema_address(url)
    with closing(connect_session(address)) as session, translating_errors():
        try:
            yield session, address.schema
        except psycopg.errors.InsufficientPrivilege as error:
            raise ConfigError(
                f'{error.diag.message_primary}: make the user the owner of the schema "{address.schema}"'
            ) from None
