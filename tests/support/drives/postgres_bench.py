"""The bench of a drive in PostgreSQL."""

import contextlib
import random
from collections.abc import AsyncIterator
from functools import partial

from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import DriveState
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.local.kinds.storage import DriveOpening
from cluster.engine.local.settings import DriveSettings
from cluster.erasure.shard_format import ShardHeader
from cluster.healing.scrubber.scan import Scrubber
from cluster.register.age_rule import Limits
from cluster.state.locations import parse_location
from ext.postgres.drive import PostgresDrive
from ext.postgres.kind import PostgresKind
from tests.support.drives.benches import GRACE_MS
from tests.support.objects.local_store import ThreadRuntime
from tests.support.postgres.server import new_schema, shared_postgres


class PostgresBench:
    """A PostgresDrive in a new schema. A crash ends its sessions."""

    def __init__(self, *, cache_bytes: int = 24 << 20) -> None:
        self.server, self.schema, self.cache_bytes = shared_postgres(), new_schema(), cache_bytes
        self.url, self.drive_id = (
            parse_location(self.server.url(self.schema)),
            DriveId(random.randbytes(16)),
        )
        self.runtime = ThreadRuntime()
        self.started_ms = self.runtime.wall_ms()
        self.settings = DriveSettings(
            cache_bytes=cache_bytes,
            read_grace_ms=GRACE_MS,
            limits=Limits(ceiling_lease_ms=1000),
            scrubber=partial(Scrubber, period_seconds=7 * 86400),
            background=BackgroundSwitch(),
        )
        PostgresKind().write_format(self.url, self.drive_id, b"format")

    def fresh(self) -> PostgresBench:
        """Returns a new bench of the same kind."""
        return PostgresBench(cache_bytes=self.cache_bytes)

    @contextlib.asynccontextmanager
    async def open(self, kind: PostgresKind | None = None) -> AsyncIterator[PostgresDrive]:
        """Opens the drive as the process that has `kind`, or as a new process."""
        opening = DriveOpening(
            drive=self.drive_id, position=0, runtime=self.runtime, settings=self.settings
        )
        async with (kind or PostgresKind()).open_drive(self.url, opening) as drive:
            self.drive = drive
            yield drive

    def sql(self, statement: str) -> list[tuple]:
        """Runs statements, in which @ stands for the schema."""
        return self.server.sql(statement.replace("@", self.schema))

    def crash(self) -> None:
        self.server.end_sessions(self.schema)

    def fail_commits(self) -> None:
        self._refuse("ctl", "io_error")

    def fill(self) -> None:
        self._refuse("block", "disk_full")

    def _refuse(self, table: str, condition: str) -> None:
        self.sql(
            f"CREATE FUNCTION @.refuse() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE {condition}; END';"
            f"CREATE TRIGGER refuse BEFORE INSERT ON @.{table} EXECUTE FUNCTION @.refuse()"
        )

    def wear_out(self) -> None:
        self.drive.health.take_out(DriveState.FAULTY, "worn out")

    def rot_shard(self, header: ShardHeader) -> None:
        flipped = "set_bit(data, 7, 1 - get_bit(data, 7))"
        self.sql(f"UPDATE @.block SET data = {flipped} WHERE number = 0 AND {_of(header)}")

    def lose_shard(self, header: ShardHeader) -> None:
        self.sql(f"DELETE FROM @.block WHERE {_of(header)}")

    def rot_row(self, row: RowKey) -> None:
        assert self.sql(f"UPDATE @.head SET crc = crc + 1 WHERE row = '\\x{row.hex()}' RETURNING 1")


def _of(header: ShardHeader) -> str:
    return f"data_id = '\\x{header.data_id.hex()}'"
