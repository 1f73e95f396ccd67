"""pgBackRest backs a real PostgreSQL up into a real node over HTTPS, and restores it."""

import json
import os
import shutil
import subprocess
import tempfile
from pathlib import Path
from urllib.parse import urlsplit

import attrs
import pytest

from tests.interop.applications import OBJECT_ACTIONS, declare_application
from tests.support.certificates import make_files
from tests.support.e2e.node import NO_RESERVE, NodeProcess
from tests.support.postgres.server import OWNER
from tests.support.programs import require
from tests.support.waiting import block_until

pytestmark = pytest.mark.interop
FINGERPRINT = "select count(*), md5(string_agg(id || note, '' order by id)) from notes"


@attrs.frozen
class Database:
    """A PostgreSQL whose files, socket and configuration of pgBackRest are all in `home`."""

    home: Path
    programs: Path

    def run(self, program: str, *arguments: str) -> str:
        environment = {
            "PATH": f"{self.programs}:{os.environ['PATH']}",
            "PGDATA": str(self.home / "data"),
            "PGHOST": str(self.home),
            "PGUSER": "postgres",
            "PGBACKREST_CONFIG": str(self.home / "pgbackrest.conf"),
            "PGBACKREST_STANZA": "main",
        }
        done = subprocess.run(
            [program, *arguments],
            env=environment,
            cwd=self.home,
            capture_output=True,
            text=True,
            timeout=600,
            check=False,
            **OWNER,
        )
        assert done.returncode == 0, f"{program} {arguments}:\n{done.stdout}\n{done.stderr}"
        return done.stdout

    def sql(self, statement: str) -> str:
        return self.run("psql", "--no-psqlrc", "-Atc", statement).strip()

    def add_rows(self, first: int, last: int) -> None:
        series = f"generate_series({first}, {last}) as id"
        self.sql(f"insert into notes select id, repeat(md5(random()::text), 9) from {series}")

    def start(self) -> None:
        self.run("pg_ctl", "start", "--log=postgres.log", "--timeout=300")
        block_until(
            lambda: self.sql("select pg_is_in_recovery()") == "f",
            describe=(self.home / "postgres.log").read_text,
        )

    def destroy(self) -> None:
        if (self.home / "data" / "postmaster.pid").exists():
            self.run("pg_ctl", "stop", "--mode=immediate")
        shutil.rmtree(self.home / "data", ignore_errors=True)


@pytest.fixture
def database():
    require("pgbackrest")
    # Other users cannot enter pytest's directories, and the path of a socket must be short.
    with tempfile.TemporaryDirectory() as home:
        if OWNER:
            os.chown(home, OWNER["user"], OWNER["group"])
        made = Database(Path(home), Path(require("initdb")).parent)
        try:
            yield made
        finally:
            made.destroy()


@pytest.fixture
def node(tmp_path):
    make_files(tmp_path)
    tls = {
        "STORECTL_S3_TLS_CERTIFICATE": str(tmp_path / "cert.pem"),
        "STORECTL_S3_TLS_KEY": str(tmp_path / "key.pem"),
    }
    started = NodeProcess(tmp_path, 3, "root-key", "root-secret-key", (), NO_RESERVE | tls)
    for number in (1, 2, 3):
        started.drive(number).mkdir()
    started.start()
    yield started
    started.kill()


def configure(database: Database, node: NodeProcess) -> None:
    home = database.home
    access_key, secret = declare_application(node, "backups", [*OBJECT_ACTIONS, "s3:ListBucket"])
    (home / "authority.pem").write_bytes((node.root / "cert.pem").read_bytes())
    (home / "pgbackrest.conf").write_text(f"""\
[global]
repo1-type=s3
repo1-path=/postgres
repo1-bundle=y
repo1-retention-full=1
repo1-s3-bucket=backups
repo1-s3-endpoint=localhost
repo1-s3-key={access_key}
repo1-s3-key-secret={secret}
repo1-s3-region=us-east-1
repo1-s3-uri-style=path
repo1-storage-ca-file={home}/authority.pem
repo1-storage-port={urlsplit(node.endpoint).port}
compress-type=none
lock-path={home}
spool-path={home}
log-level-file=off
process-max=2
start-fast=y

[main]
pg1-path={home}/data
pg1-socket-path={home}
pg1-user=postgres
""")
    database.run("initdb", "--username=postgres", "--no-sync", "--wal-segsize=1")
    with (home / "data" / "postgresql.conf").open("a") as settings:
        settings.write(f"""
listen_addresses = ''
unix_socket_directories = '{home}'
fsync = off
archive_mode = on
archive_command = 'pgbackrest archive-push %p'
""")


def test_a_database_is_restored_from_its_backups_and_its_archived_log(database, node):
    configure(database, node)
    database.start()
    database.run("pgbackrest", "stanza-create")
    database.run("pgbackrest", "backup", "--type=full")
    database.sql("create table notes (id integer primary key, note text)")
    database.add_rows(1, 20_000)  # a file of more than one part
    database.run("pgbackrest", "backup", "--type=full")  # The first one expires.
    database.add_rows(20_001, 21_000)
    database.run("pgbackrest", "backup", "--type=incr")
    database.add_rows(21_001, 22_000)  # Only the archived log has these.
    database.run("pgbackrest", "check")  # It switches the log, and waits until that is archived.
    before = database.sql(FINGERPRINT)
    assert before.startswith("22000|")

    (stanza,) = json.loads(database.run("pgbackrest", "info", "--output=json"))
    assert [backup["type"] for backup in stanza["backup"]] == ["full", "incr"]
    assert "status: ok" in database.run("pgbackrest", "verify", "--output=text", "--verbose")
    database.destroy()
    database.run("pgbackrest", "restore")
    database.start()
    assert database.sql(FINGERPRINT) == before
