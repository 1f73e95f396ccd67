"""A real PostgreSQL for tests, in a temporary directory and on a free port. It works for any user."""

import atexit
import contextlib
import functools
import itertools
import os
import signal
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import attrs
import psycopg

from tests.support.e2e.cluster import free_port
from tests.support.programs import require
from tests.support.waiting import block_until

# PostgreSQL refuses to run as root.
OWNER = {"user": 65534, "group": 65534, "extra_groups": []} if os.geteuid() == 0 else {}
PASSWORD = "s3cret-of-the-database"
_RULES = "host all postgres 127.0.0.1/32 trust\nhost all all 127.0.0.1/32 md5\n"
_numbers = itertools.count()


@attrs.define
class PostgresServer:
    """A server whose database `shop` belongs to the ordinary user `tester`. `postgres` needs no password."""

    home: Path
    port: int
    process: subprocess.Popen | None = None

    def start(self) -> None:
        options = [f"--port={self.port}", "--listen_addresses=127.0.0.1", "--unix_socket_directories="]  # fmt: skip
        with (self.home / "log").open("a") as log:
            self.process = subprocess.Popen(
                [require("postgres"), "-D", "data", *options],
                cwd=self.home, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **OWNER,
            )  # fmt: skip
        block_until(self._answers)

    def _answers(self) -> bool:
        assert self.process.poll() is None, (self.home / "log").read_text()
        with contextlib.suppress(psycopg.OperationalError):
            return self.sql("SELECT 1", database="postgres") == [(1,)]
        return False

    def crash(self) -> None:
        """Ends the server without a checkpoint, so that its next start replays the log."""
        if self.process is not None:
            self.process.send_signal(signal.SIGQUIT)
            self.process.wait(120)
            self.process = None

    def sql(self, statement: str, *arguments: object, database: str = "shop") -> list[tuple]:
        """Runs statements as the superuser."""
        with psycopg.connect(f"postgresql://postgres@{self.address}/{database}", autocommit=True) as db:  # fmt: skip
            cursor = db.execute(statement, arguments or None)
            return cursor.fetchall() if cursor.description else []

    def configure(self, name: str, value: str) -> None:
        """Changes a setting of the running server."""
        self.sql(f"ALTER SYSTEM SET {name} = {value}")
        self.sql("SELECT pg_reload_conf()")
        block_until(lambda: self.sql(f"SHOW {name}") == [(value,)])

    def end_sessions(self, schema: str) -> None:
        """Cuts the connections of the drive at `url(schema)`."""
        sessions = "FROM pg_stat_activity WHERE application_name = %s"
        ended = self.sql(f"SELECT pid, pg_terminate_backend(pid) {sessions}", schema)
        pids = [pid for pid, _ in ended]
        block_until(lambda: not self.sql(f"SELECT pid {sessions} AND pid = ANY(%s)", schema, pids))

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    def url(self, schema: str) -> str:
        return (
            f"postgresql://tester:{PASSWORD}@{self.address}/shop/{schema}?application_name={schema}"
        )


def new_schema() -> str:
    """Returns a name that this process has not used yet."""
    return f"drive_{next(_numbers)}"


@contextlib.contextmanager
def running_postgres(parent: Path | str | None = None) -> Iterator[PostgresServer]:
    """A new server. Its directory is not one of pytest's, which other users cannot enter."""
    with tempfile.TemporaryDirectory(dir=parent) as home:
        if OWNER:
            os.chown(home, OWNER["user"], OWNER["group"])
        options = ["--username=postgres", "--auth=reject", "--no-sync", "--no-locale", "--encoding=UTF8"]  # fmt: skip
        subprocess.run(
            [require("initdb"), *options, "data"],
            cwd=home,
            check=True,
            capture_output=True,
            **OWNER,
        )
        Path(home, "data", "pg_hba.conf").write_text(_RULES)
        server = PostgresServer(Path(home), free_port())
        try:
            server.start()
            # Unlike SCRAM, MD5 takes no time.
            role = f"SET password_encryption = md5; CREATE ROLE tester LOGIN PASSWORD '{PASSWORD}'"
            server.sql(role, database="postgres")
            server.sql("CREATE DATABASE shop OWNER tester", database="postgres")
            yield server
        finally:
            server.crash()


@functools.cache
def shared_postgres() -> PostgresServer:
    """The server of this process, whose tests run one after another. A test must leave it as it was."""
    stack = contextlib.ExitStack()
    atexit.register(stack.close)
    return stack.enter_context(running_postgres(os.environ.get("PYTEST_DEBUG_TEMPROOT")))
