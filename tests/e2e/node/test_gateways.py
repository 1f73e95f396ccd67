"""A node with gateways looks like any other: one port, one status, one log, and one stop."""

import contextlib
import fcntl
import json
import os
import signal
import socket
import ssl
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from cli import exits
from cli.serve.supervisor import STORAGE_NAME, find_children
from tests.support.certificates import make_files
from tests.support.e2e.client import Client, client_of
from tests.support.e2e.cluster import running_cluster
from tests.support.e2e.commands import text_output
from tests.support.e2e.gateways import PATIENCE, gateways_of, start_gateways
from tests.support.e2e.node import NO_RESERVE, NodeProcess, running_node
from tests.support.e2e.process_usage import tcp_connections
from tests.support.waiting import block_until

pytestmark = pytest.mark.e2e

KEYS = ["key-1", "key-2"]
LARGE = os.urandom(300_000)


def has_ended(pid: int) -> bool:
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(") ")[2].startswith("Z")
    except OSError:
        return True


@contextlib.contextmanager
def clients_of_all(node: NodeProcess, keys=None):
    """Connects enough clients for each gateway to have one."""
    gateways = start_gateways(node)
    before, clients = list(map(tcp_connections, gateways)), []
    with contextlib.ExitStack() as stack:
        while any(
            tcp_connections(pid) <= count for pid, count in zip(gateways, before, strict=True)
        ):
            assert len(clients) < 100
            time.sleep(len(clients) / 200)  # a new gateway exists for a while before it accepts
            client = Client(node.endpoint, *(keys or (node.access_key, node.secret_key)))
            clients.append(stack.enter_context(contextlib.closing(client)))
            assert client.ask("GET", "/-/live")[0] == 200
        yield clients


def statuses(clients, *request) -> set[int]:
    return {client.ask(*request)[0] for client in clients}


def fill(node: NodeProcess, bucket: str) -> None:
    with client_of(node) as client:
        assert client.ask("PUT", f"/{bucket}")[0] == 200
        for key in KEYS:
            assert client.ask("PUT", f"/{bucket}/{key}", key.encode() * 10)[0] == 200
            assert client.ask("PUT", f"/{bucket}/large-{key}", LARGE)[0] == 200


def check(node: NodeProcess, bucket: str) -> None:
    with client_of(node) as client:
        for key in KEYS:
            assert client.ask("GET", f"/{bucket}/{key}")[2] == key.encode() * 10
            assert client.ask("GET", f"/{bucket}/large-{key}")[2] == LARGE
        listed = client.ask("GET", f"/{bucket}", query="list-type=2&prefix=key-")[2]
        assert listed.count(b"<Key>") == len(KEYS)


@pytest.fixture(scope="module")
def shared_node(tmp_path_factory):
    with running_node(
        tmp_path_factory.mktemp("node"), drives=3, arguments=("--workers=4",)
    ) as node:
        fill(node, "some")
        yield node
        assert " bug " not in node.log.read_text()


@pytest.fixture
def node(shared_node):
    """A node of three gateways, whose storage process serves no client."""
    start_gateways(shared_node)
    return shared_node


def test_no_process_maps_a_file_of_a_drive_or_of_the_state_directory(node):
    """A fault of the disk below a mapping, or a lack of space with copy-on-write, ends the process with SIGBUS."""
    fill(node, "mapped")
    check(node, "mapped")
    text_output(node, "scrub", "start", "--wait")
    for pid in node.process.pid, *find_children(node.process.pid).values():
        mappings = Path(f"/proc/{pid}/maps").read_text()
        assert str(node.drive(1).parent) not in mappings
        assert str(node.state) not in mappings
    # The index of the log is private, so the node must not have lost its lock by closing a descriptor.
    with (node.drive(1) / "meta.db").open("rb") as index, pytest.raises(BlockingIOError):
        fcntl.lockf(index, fcntl.LOCK_SH | fcntl.LOCK_NB)


@pytest.mark.long
def test_one_store_starts_with_one_eight_and_two_workers(tmp_path):
    with running_node(tmp_path, drives=3) as node:
        assert not find_children(node.process.pid)
        fill(node, "some")
        files = sorted(tmp_path.glob("drive*/**/meta.db"))
        for workers, gateways in ((8, 7), (2, 1)):
            assert node.stop() == 0
            node.arguments = (f"--workers={workers}",)
            node.start()
            assert len(gateways_of(node)) == gateways
            check(node, "some")
            if workers == 8:
                write_one_key_from_24_clients(node)
        assert len(json.loads(text_output(node, "node", "list", "--json"))) == 1
        assert sorted(tmp_path.glob("drive*/**/meta.db")) == files
        node.wait_logged("listening")
        assert node.log.read_text().count("listening") == 1


def write_one_key_from_24_clients(node):
    def write(number):
        body = bytes([number]) * (10 if number % 2 else 20_000)  # inline, or in shards
        with client_of(node) as client:
            return [client.ask("PUT", "/some/hot", body)[0] for _ in range(4)]

    with clients_of_all(node) as clients, ThreadPoolExecutor(24) as pool:
        assert statuses(clients, "GET", "/some/hot") == {404}
        assert list(pool.map(write, range(24))) == [[200] * 4] * 24
        assert len({client.ask("GET", "/some/hot")[2] for client in clients}) == 1


def test_every_gateway_reads_the_last_write_at_once(node):
    with clients_of_all(node) as clients:
        for number, writer in enumerate(clients):
            assert writer.ask("PUT", "/some/cached", b"%d" % number)[0] == 200
            for _ in range(3):
                assert {one.ask("GET", "/some/cached")[2] for one in clients} == {b"%d" % number}


def test_a_revocation_and_a_quota_reach_every_gateway_before_the_command_ends(node):
    text_output(node, "user", "add", "ann", "--policy", "readwrite")
    pair = json.loads(text_output(node, "key", "create", "ann", "--json"))
    with clients_of_all(node, (pair["access_key"], pair["secret_key"])) as clients:
        assert clients[0].ask("PUT", "/small")[0] == 200
        assert statuses(clients, "PUT", "/small/key", bytes(2000)) == {200}
        text_output(node, "bucket", "quota", "small", "--bytes", "1K")
        assert statuses(clients, "PUT", "/small/more", bytes(2000)) == {403}
        assert statuses(clients, "GET", "/small/key") == {200}
        text_output(node, "key", "remove", pair["access_key"])
        assert statuses(clients, "GET", "/small/key") == {403}


def test_every_gateway_reports_maintenance(node):
    with clients_of_all(node) as clients:
        for wanted, status in ((["on", "--force"], 503), (["off"], 200)):
            text_output(node, "node", "maintenance", *wanted)
            assert statuses(clients, "GET", "/-/ready") == {status}


@pytest.mark.long
def test_a_gateway_uses_new_drives(node):
    for number in (4, 5, 6):
        node.drive(number).mkdir()
    text_output(node, "drive", "add", *(str(node.drive(number)) for number in (4, 5, 6)), "--yes")
    node.wait_logged("has all its shards")
    with client_of(node) as client:
        assert client.ask("PUT", "/wide")[0] == 200
        assert {client.ask("PUT", f"/wide/{number}", LARGE)[0] for number in range(24)} == {200}
    block_until(lambda: all(list(node.drive(number).glob("shards/*/*")) for number in (4, 5, 6)))
    check(node, "some")


def test_a_killed_gateway_is_replaced_and_all_keys_stay_available(node):
    before = set(gateways_of(node))
    text_output(node, "chaos", "node", "kill-gateway", "--i-may-lose-data")
    check(node, "some")
    block_until(lambda: len(now := set(gateways_of(node))) == 3 and len(now - before) == 1)
    node.wait_logged("signal 9")
    with clients_of_all(node) as clients:
        assert statuses(clients, "GET", f"/some/large-{KEYS[0]}") == {200}


def test_a_new_gateway_serves_the_certificate_in_force_if_the_files_are_unusable(tmp_path):
    make_files(tmp_path)
    node = NodeProcess(tmp_path, 1, "AKSOME", "some-secret-key", ("--workers=3",))
    node.settings = NO_RESERVE | {
        "STORECTL_S3_TLS_CERTIFICATE": str(tmp_path / "cert.pem"),
        "STORECTL_S3_TLS_KEY": str(tmp_path / "key.pem"),
    }
    node.start()
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        make_files(tmp_path, name="renewed")
        node.process.send_signal(signal.SIGHUP)
        node.wait_logged("CertificateRead")
        (tmp_path / "key.pem").write_text("junk")
        for pid in gateways_of(node):
            os.kill(pid, signal.SIGKILL)
        block_until(lambda: node.log.read_text().count("signal 9") == 2)
        start_gateways(node)
        served = ssl.get_server_certificate((node.host, urlsplit(node.endpoint).port), timeout=20)
        assert served == (tmp_path / "cert.pem").read_text()


@pytest.mark.long
def test_a_quota_holds_at_once_after_the_gateways_have_died(node):
    gateways = gateways_of(node)
    with client_of(node) as client:
        assert client.ask("PUT", "/counted")[0] == 200
        text_output(node, "bucket", "quota", "counted", "--bytes", "10K")
        assert client.ask("PUT", "/counted/key", bytes(6000))[0] == 200
        for pid in gateways:
            os.kill(pid, signal.SIGKILL)
    block_until(lambda: len(set(gateways_of(node)) - set(gateways)) == 3)
    with client_of(node) as client:
        assert client.ask("PUT", "/counted/more", bytes(6000))[0] == 403


def test_a_gateway_that_hangs_keeps_no_new_client_waiting(node):
    hung = gateways_of(node)[0]
    os.kill(hung, signal.SIGSTOP)
    try:
        for _ in range(4):
            check(node, "some")
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.kill(hung, signal.SIGCONT)


@pytest.mark.long
def test_a_gateway_that_hangs_is_replaced(node):
    hung = gateways_of(node)[0]
    os.kill(hung, signal.SIGSTOP)
    block_until(lambda: has_ended(hung) and len(gateways_of(node)) == 3)


def start_with_limit(root: Path, setting: str) -> NodeProcess:
    """Starts a node with three gateways, and then reloads a setting of [s3] that would not have admitted its load."""
    config = root / "config.toml"
    config.write_text("[s3]\nhead_seconds = 120\n")
    node = NodeProcess(root, 1, "AKSOME", "some-secret-key", ("--workers=4", f"--config={config}"))
    node.start()
    config.write_text(f"{config.read_text()}{setting}\n")
    node.process.send_signal(signal.SIGHUP)
    node.wait_logged("SettingsReloaded")
    return node


@pytest.mark.parametrize("setting", ["max_connections", "max_connections_per_address"])
def test_the_limits_of_connections_hold_for_each_process(tmp_path, setting):
    node = start_with_limit(tmp_path, f"{setting} = 4")
    deadline = time.monotonic() + PATIENCE

    def connect():
        client = socket.create_connection((node.host, urlsplit(node.endpoint).port))
        stack.enter_context(client).sendall(b"GET / HTTP/1.1\r\n")  # so that it is not idle

    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        for _ in range(20):
            connect()
        # A connection that was accepted before its first bytes may have been replaced instead.
        while "ConnectionsRefused" not in node.log.read_text():
            assert time.monotonic() < deadline
            time.sleep(0.25)
            connect()
        block_until(lambda: 0 < max(map(tcp_connections, gateways_of(node))) <= 4)


def test_at_the_limit_a_new_connection_replaces_an_idle_one(tmp_path):
    node = start_with_limit(tmp_path, "max_connections = 2")
    with contextlib.ExitStack() as stack:
        stack.callback(node.kill)
        for _ in range(15):
            assert stack.enter_context(client_of(node)).ask("GET", "/-/live")[0] == 200
            block_until(lambda: max(map(tcp_connections, gateways_of(node))) <= 2)
        node.wait_logged("ConnectionsReplaced")


def test_the_idle_connections_of_a_quiet_time_keep_no_client_from_the_gateways(tmp_path):
    settings = {"STORECTL_S3_MAX_CONNECTIONS": "40"}
    with (
        running_node(
            tmp_path, drives=1, arguments=("--workers=3",), settings=settings, stays_quiet=True
        ) as node,
        contextlib.ExitStack() as stack,
    ):
        for _ in range(20):
            assert stack.enter_context(client_of(node)).ask("PUT", "/some")[0] == 200
        start_gateways(node)
        clients = [stack.enter_context(client_of(node)) for _ in range(30)]
        uploads = [client.begin("PUT", "/some/key", b"data", 1) for client in clients]
        for upload in uploads:
            upload.send(b"ata")
            assert upload.getresponse().status == 200


@pytest.mark.long
@pytest.mark.parametrize("end", ["stop", "kill", "kill the storage process"])
def test_gateways_end_with_their_node(tmp_path, end):
    with (
        running_node(tmp_path, drives=1, arguments=("--workers=3",)) as node,
        client_of(node) as client,
    ):
        children = find_children(node.process.pid)
        assert client.ask("PUT", "/some")[0] == 200
        if end == "stop":
            upload = client.begin("PUT", "/some/slow", LARGE, 1000)
            with client_of(node) as other:  # by its answer, the head above has been read
                assert other.ask("GET", "/some")[0] == 200
            node.process.send_signal(signal.SIGTERM)
            block_until(lambda: len(gateways_of(node)) == 1)
            for pid in find_children(node.process.pid).values():
                os.kill(pid, signal.SIGTERM)  # as systemd does
            with contextlib.closing(upload):
                upload.send(LARGE[1000:])
                assert upload.getresponse().status == 200
            assert node.process.wait(PATIENCE) == 0
        elif end == "kill":
            node.kill()
        else:
            os.kill(children[STORAGE_NAME], signal.SIGKILL)
            assert node.process.wait(PATIENCE) == 128 + signal.SIGKILL
        block_until(lambda: all(map(has_ended, children.values())))


def count_io(pid: int) -> int:
    """Returns the bytes that a process has passed to read and write calls, for files and sockets alike."""
    fields = Path(f"/proc/{pid}/io").read_text().split()
    return int(fields[1]) + int(fields[3])


@pytest.mark.long
def test_the_bytes_of_large_objects_bypass_all_storage_processes(tmp_path):
    body = os.urandom(16 << 20)
    with running_cluster(tmp_path, drives=1, erasure="2+1", workers=3) as cluster:
        storage = [find_children(node.process.pid)[STORAGE_NAME] for node in cluster.nodes]
        fill(cluster.nodes[0], "some")
        with client_of(cluster.nodes[0]) as client:

            def bypasses():  # until dedicated connections are open, shards use the multiplexed one
                before = sum(map(count_io, storage))
                assert client.ask("PUT", "/some/huge", body)[0] == 200
                assert client.ask("GET", "/some/huge")[2] == body
                return sum(map(count_io, storage)) - before < len(body) // 10

            assert any(bypasses() for _ in range(10))
            for pid in gateways_of(cluster.nodes[1]):
                os.kill(pid, signal.SIGKILL)
            assert client.ask("GET", "/some/huge")[2] == body


@pytest.mark.long
def test_a_new_gateway_needs_no_library_and_no_dial_for_its_first_large_read(tmp_path):
    with running_cluster(tmp_path, drives=1, erasure="2+1", workers=2) as cluster:
        first, second, _ = cluster.nodes
        fill(first, "some")
        with clients_of_all(second) as clients:
            (gateway,) = gateways_of(second)
            assert "libisal" in Path(f"/proc/{gateway}/maps").read_text()
            connections = tcp_connections(gateway)
            assert statuses(clients, "GET", f"/some/large-{KEYS[0]}") == {200}
            assert tcp_connections(gateway) <= connections


@pytest.mark.long
def test_gateways_serve_a_cluster_through_the_loss_and_the_return_of_a_node(tmp_path):
    with running_cluster(tmp_path, drives=1, erasure="2+1", workers=2) as cluster:
        first, second, third = cluster.nodes
        fill(first, "some")
        text_output(first, "user", "add", "ann", "--policy", "readwrite")
        pair = json.loads(text_output(first, "key", "create", "ann", "--json"))
        with clients_of_all(second, (pair["access_key"], pair["secret_key"])) as clients:
            assert statuses(clients, "PUT", "/some/large", LARGE) == {200}
            text_output(first, "key", "remove", pair["access_key"])
            assert statuses(clients, "GET", "/some/large") == {403}
        block_until(lambda: first.storectl("node", "ok-to-stop").returncode == 0)
        with clients_of_all(second) as clients:
            first.kill()
            assert statuses(clients, "GET", f"/some/large-{KEYS[0]}") == {200}
            first.start()
            check(first, "some")
            third.kill()
            block_until(lambda: statuses(clients, "GET", f"/some/large-{KEYS[1]}") == {200})


@pytest.mark.parametrize(
    ("settings", "message"),
    [
        ({"STORECTL_MEMORY_BUFFER_MIB": "32"}, "at least 48 MiB"),
        ({"STORECTL_NODE_ERASURE": "5+2"}, "7"),
    ],
)
def test_a_mistake_ends_the_start_with_one_message(tmp_path, settings, message):
    node = NodeProcess(tmp_path, 2, "AKSOME", "some-secret-key", ("--workers=3",), settings)
    node.start(wait=False)
    assert node.process.wait(timeout=PATIENCE) == exits.CONFIG
    assert message in node.log.read_text()
    assert node.log.read_text().count("storectl:") == 1
