"""Real nodes on a real PostgreSQL: faults of the database, a second node, secrets, and the commands of the guide."""

import contextlib
import json
import os
import shutil
import signal
from pathlib import Path

import pytest
from msgspec.structs import replace

from cluster.engine.local.whereabouts import WHEREABOUTS_FILE
from cluster.layout.encoding import decode_layout, encode_layout
from cluster.state.durable_files import write_private
from tests.support.e2e.client import ask, connect_to
from tests.support.e2e.cluster import ClusterOfProcesses, is_ready
from tests.support.e2e.kept_data import keep_data
from tests.support.e2e.node import NodeProcess
from tests.support.e2e.runbook import Runbook, read_entries
from tests.support.postgres.server import PASSWORD, new_schema, shared_postgres
from tests.support.programs import require
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e
OBJECTS = {f"/photos/{size}": os.urandom(size) for size in (100, 10_000, (5 << 20) + 1)}
CONFIG_STATUS = 3


@pytest.fixture
def server():
    server = shared_postgres()
    yield server
    if server.process is None:
        server.start()


@pytest.fixture
def make_node(tmp_path):
    nodes = []

    def make(name, *locations, arguments=()):
        (tmp_path / name).mkdir()
        nodes.append(
            NodeProcess(tmp_path / name, 0, "root", "root-secret", arguments, locations=locations)
        )
        return nodes[-1]

    yield make
    for node in nodes:
        if node.process is not None:
            node.kill()


def store_objects(node):
    for path, body in {"/photos": b"", **OBJECTS}.items():
        assert ask(node, "PUT", path, body)[0] == 200


def has_objects(node):
    return all(ask(node, "GET", path) == (200, body) for path, body in OBJECTS.items())


def test_a_node_with_gateways_outlasts_its_database_and_never_shows_the_password(server, make_node):
    schema, arguments = new_schema(), ("--workers=2", "--admin-listen=127.0.0.1:0")
    node = make_node("node", server.url(schema), arguments=arguments)
    node.settings = node.settings | {
        "STORECTL_ADMIN_METRICS_PUBLIC": "true",
        "STORECTL_AUDIT_FILE": f"{node.root}/audit",
    }
    server.crash()
    node.start(wait=False)
    node.wait_logged("NodeWaits")
    server.start()
    node.wait_ready()
    store_objects(node)

    server.crash()
    node.wait_logged("DriveTakenOut")
    assert ask(node, "PUT", "/photos/late", b"late")[0] == 503
    output = [node.storectl("cluster", "status").stdout]
    server.start()
    block_until(lambda: ask(node, "PUT", "/photos/late", b"late")[0] == 200)
    block_until(lambda: has_objects(node))
    block_until(lambda: node.storectl("cluster", "status").returncode == 0)

    url, name = server.url(schema), f"postgresql://{server.address}/shop/{schema}"
    for command, status in {
        ("drive", "info", url): 0,
        ("cluster", "status", "--json"): 0,
        ("config", "in-force"): 0,
        ("drive", "list"): 0,
        ("drive", "add", url): 2,
        ("salvage", "--drives", url, "--to", f"{node.root}/out"): CONFIG_STATUS,
    }.items():
        done = node.storectl(*command)
        assert done.returncode == status, done
        output.append(done.stdout + done.stderr)
    assert name in output[1]
    assert "salvage reads only directories" in output[-1]
    with contextlib.closing(connect_to(node.admin_url, 120)) as connection:
        connection.request("GET", "/metrics")
        output.append(connection.getresponse().read().decode())
    assert "drive_call_duration_seconds" in output[-1]
    assert node.stop() == 0
    output += [path.read_text("latin-1") for path in node.root.rglob("*") if path.is_file()]
    output.append(
        str(
            server.sql(
                f"SELECT format FROM {schema}.storectl_drive UNION SELECT value FROM {schema}.ctl"
            )
        )
    )
    assert [text for text in output if PASSWORD in text] == []
    assert " bug " not in node.log.read_text()


@pytest.mark.long
def test_a_second_node_is_refused_and_the_first_is_fenced_once_it_has_lost_its_session(
    server, make_node
):
    schema = new_schema()
    first, second = (make_node(name, server.url(schema)) for name in ("first", "second"))
    first.start()
    store_objects(first)
    shutil.copytree(first.state, second.state, ignore=shutil.ignore_patterns("*.sock"))
    second.start(wait=False)
    assert second.process.wait(120) == CONFIG_STATUS
    assert "is in use by another storectl process" in second.log.read_text()
    assert has_objects(first)

    os.kill(first.process.pid, signal.SIGSTOP)
    server.end_sessions(schema)
    second.process = None
    second.start()
    assert ask(second, "PUT", "/photos/100", b"new")[0] == 200
    os.kill(first.process.pid, signal.SIGCONT)
    assert ask(first, "PUT", "/photos/100", b"stale")[0] == 503
    assert ask(first, "GET", "/photos/100")[0] == 503
    assert ask(second, "GET", "/photos/100") == (200, b"new")
    assert second.stop() == 0
    block_until(lambda: "another node has taken over" in json.dumps(first.status()))
    assert not is_ready(first)


def test_a_wrong_password_ends_the_start(server, make_node):
    node = make_node("node", server.url(new_schema()).replace(PASSWORD, "hunter2"))
    node.start(wait=False)
    assert node.process.wait(120) == CONFIG_STATUS
    assert "password authentication failed" in node.log.read_text()
    assert "hunter2" not in node.log.read_text()


@pytest.mark.long
def test_the_guide(server, make_node, tmp_path, monkeypatch):
    node, entries = make_node("node"), read_entries("postgresql.md")
    node.gives_keys = False
    monkeypatch.setenv("PATH", f"{Path(require('initdb')).parent}:{os.environ['PATH']}")
    monkeypatch.setenv("PGPASSFILE", str(tmp_path / "pgpass"))
    names = {
        "db.example.com:5432": server.address,
        "~/.pgpass": str(tmp_path / "pgpass"),
        "verify-full": "disable",
    }
    node.settings = node.settings | {"STORECTL_NODE_WORKERS": "1"}
    runbook = Runbook(ClusterOfProcesses([node], []), tmp_path / "usb", names)

    def run(heading):
        return [runbook.run_command(command) for command in entries.pop(heading)]

    run("Prepare the database")
    assert "\nready\n" in run("Start the node")[-1]
    node.learn_keys()
    store_objects(node)
    run("Back up the store")
    assert ask(node, "DELETE", "/photos/100")[0] == 204
    assert node.stop() == 0
    run("Restore the database")
    block_until(lambda: has_objects(node))
    assert node.status()["sign_of_copy"] is None
    assert node.stop() == 0
    shutil.rmtree(node.state)
    run("Move to another machine")
    node.wait_ready()
    assert has_objects(node)
    assert node.status()["sign_of_copy"] is None
    assert not any(entries.values())


@pytest.mark.long
@pytest.mark.parametrize(
    "change", ["address", "address after 1.3", "state directory", "copied state", "tables"]
)
def test_a_node_that_may_run_on_a_dump_does_no_outbound_work(server, make_node, change):
    def restart():
        assert node.stop() == 0
        node.start()
        return node.status()["sign_of_copy"]

    schema = new_schema()
    node = make_node("node", server.url(schema))
    node.start()
    assert restart() is None
    if change == "state directory":
        key = (node.state / "cluster.key").read_bytes()
        assert node.stop() == 0
        shutil.rmtree(node.state)
        node.state.mkdir()
        write_private(node.state / "cluster.key", key)
        node.start()
    elif change == "copied state":
        assert node.stop() == 0
        shutil.copytree(node.state.rename(node.root / "original"), node.state)
        node.start()
    elif change == "tables":  # as pg_restore makes them anew, at the same URL
        assert node.stop() == 0
        server.sql(f"ALTER TABLE {schema}.storectl_drive RENAME TO dumped")
        server.sql(f"CREATE TABLE {schema}.storectl_drive AS TABLE {schema}.dumped")
        server.sql(f"ALTER TABLE {schema}.storectl_drive OWNER TO tester")
        node.start()
    else:
        node.locations = [one.replace("127.0.0.1", "localhost") for one in node.locations]
    if change == "address after 1.3":
        (node.state / WHEREABOUTS_FILE).unlink()
    assert restart()
    assert restart()
    assert node.storectl("cluster", "promote", "--all", "--yes").returncode == 0
    assert restart() is None


@pytest.mark.long
@pytest.mark.parametrize(
    ("formed_level", "way"), [(3, "`storectl cluster upgrade`"), (0, "`storectl migrate`")]
)
def test_an_old_store_is_refused_before_its_schema_is_written(server, make_node, formed_level, way):
    schema = new_schema()
    node = make_node("node", server.url(schema))
    node.start()
    node.stop()
    ((encoded,),) = server.sql(f"SELECT value FROM {schema}.ctl WHERE name = 'layout'")
    old = replace(decode_layout(encoded), feature_level=3, formed_level=formed_level)
    server.sql(f"UPDATE {schema}.ctl SET value = %s WHERE name = 'layout'", encode_layout(old))

    def read_tables():
        """Includes the transaction that has written each row, which shows a write of the same value."""
        tables = server.sql("SELECT tablename FROM pg_tables WHERE schemaname = %s", schema)
        return {name: server.sql(f"SELECT xmin, * FROM {schema}.{name}") for (name,) in tables}

    before = read_tables()
    node.start(wait=False)
    assert node.wait_stopped() == CONFIG_STATUS
    assert way in " ".join(node.log.read_text().split())
    assert read_tables() == before


@pytest.mark.long
def test_snapshots_keep_their_data_and_give_their_space_back(server, make_node):
    node = make_node("node", server.url(new_schema()))
    node.is_backed_up = True
    node.start()
    kept = keep_data(node)
    node.kill()
    node.start()
    kept.check(node)
    kept.remove(node)
