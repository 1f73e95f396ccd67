"""A node of several workers looks like any other: one port, one status, one log, one stop."""

import contextlib
import ctypes
import json
import os
import shutil
import signal
import socket
import ssl
import threading
import time
from pathlib import Path
from urllib.parse import urlsplit

import pytest

from cli import exits
from cli.serve.capacity import fitting_workers, memory_bytes, usable_cores
from cluster.state.directory import CERTIFICATE_KEY_FILE
from cluster.state.secrets import write_private
from tests.e2e.client import Client
from tests.e2e.node import NO_RESERVE, NodeProcess, running_node
from tests.e2e.test_growing import said, wait_for
from tests.s3.http.test_tls import make_files

pytestmark = pytest.mark.e2e

TWO = ("--workers", "2")
ONE_CORE = ("taskset", "--cpu-list", str(min(os.sched_getaffinity(0))))
KEYS = [f"key-{number}" for number in range(12)]  # on both workers, but for one run in two thousand
LARGE = os.urandom(300_000)
PATIENCE = 120.0  # seconds, on a busy machine


def workers_of(node: NodeProcess) -> list[int]:
    """The process ids of the workers, oldest first."""
    pid = node.process.pid
    return [int(word) for word in Path(f"/proc/{pid}/task/{pid}/children").read_text().split()]


def open_for_reader(fifo: Path) -> int:
    """Opens a FIFO that somebody reads, who waits from now on. Otherwise returns 0."""
    try:
        return os.open(fifo, os.O_WRONLY | os.O_NONBLOCK)
    except OSError:
        return 0


@contextlib.contextmanager
def client_of(node: NodeProcess):
    client = Client(node.endpoint, node.access_key, node.secret_key)
    try:
        yield client
    finally:
        client.close()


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


def is_whole(node: NodeProcess, bucket: str) -> bool:
    """Whether all is answered; for a moment the other worker may not know that a replaced one is back."""
    with contextlib.suppress(AssertionError, OSError):
        check(node, bucket)
        return True
    return False


def home_of(node: NodeProcess, bucket: str, key: str) -> int:
    """The set that has a key's record; in a new store it is the worker's number, too."""
    shown = node.storectl("object", "inspect", bucket, key, "--json").stdout
    return json.loads(shown)["home_set"]


def until(condition) -> None:
    deadline = time.monotonic() + PATIENCE
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def test_a_node_of_two_workers_is_one_to_clients_and_operators(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        assert len(workers_of(node)) == 2
        fill(node, "some")
        check(node, "some")
        shown = node.storectl("cluster", "status").stdout
        assert shown.count(str(tmp_path)) == 6  # a line for each disk
        assert "can tolerate the loss of 2 more drives" in shown
        status = json.loads(node.storectl("cluster", "status", "--json").stdout)
        assert len(status["sets"]) == 2
        inspected = node.storectl("object", "inspect", "some", f"large-{KEYS[0]}").stdout
        assert inspected.count("present") == 6
        workers = workers_of(node)
        assert node.stop() == 0
        assert not any(Path(f"/proc/{pid}").exists() for pid in workers)
        assert node.log.read_text().count("listening") == 1
        node.arguments = ()  # the store knows its workers
        node.start()
        assert len(workers_of(node)) == 2
        check(node, "some")


def test_workers_without_other_nodes_load_no_quic_engine(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "photos")
        for pid in workers_of(node):
            libraries = Path(f"/proc/{pid}/maps").read_text()
            assert "/qh3/" not in libraries
            assert "/aioquic/" not in libraries


def test_maintenance_is_that_of_all_workers(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        refusal = node.storectl("node", "maintenance", "on", "--wait")  # there is no other node
        assert (refusal.returncode, "--force" in refusal.stderr) == (1, True)
        for wanted, status in ((["on", "--force"], 503), (["off"], 200)):
            assert node.storectl("node", "maintenance", *wanted).returncode == 0
            for _ in range(4):  # new clients are dealt out in turn
                with client_of(node) as client:
                    assert client.ask("GET", "/-/ready")[0] == status


def test_drives_that_were_just_added_form_sets_of_all_workers(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        disks = [node.drive(number) for number in (7, 8, 9)]
        for disk in disks:
            disk.mkdir()
        added = said(node, "drive", "add", *map(str, disks), "--yes")
        assert added["plan"]["spare_drives"] == 6
        formed = node.storectl("layout", "apply", "--erasure", "2+1").stdout
        assert "2 new sets of 3 drives (2+1) formed" in formed


def count_clients(pid: int) -> int:
    """Counts the TCP connections that a process has."""
    table = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    connected, count = {f"socket:[{fields[9]}]" for fields in table if fields[3] == "01"}, 0
    for fd in Path(f"/proc/{pid}/fd").iterdir():
        with contextlib.suppress(FileNotFoundError):  # it was closed meanwhile
            count += fd.readlink().name in connected
    return count


def test_on_one_core_one_worker_gets_all_new_clients_and_both_serve_their_keys(tmp_path):
    with running_node(tmp_path, arguments=TWO, wrapper=ONE_CORE) as node:
        fill(node, "bucket")
        check(node, "bucket")
        with contextlib.ExitStack() as stack:
            for _ in range(6):
                assert stack.enter_context(client_of(node)).ask("GET", "/")[0] == 200
            until(lambda: list(map(count_clients, workers_of(node))) == [6, 0])


def test_behind_tls_both_workers_of_one_core_get_clients(tmp_path):
    with running_node(tmp_path, arguments=TWO, wrapper=ONE_CORE) as node:
        node.stop()
        make_files(tmp_path)
        node.settings = NO_RESERVE | {
            "STORECTL_S3_TLS_CERTIFICATE": str(tmp_path / "cert.pem"),
            "STORECTL_S3_TLS_KEY": str(tmp_path / "key.pem"),
        }
        node.start()
        trust, port = (
            ssl.create_default_context(cafile=tmp_path / "cert.pem"),
            urlsplit(node.endpoint).port,
        )
        with contextlib.ExitStack() as stack:
            for _ in range(6):
                client = socket.create_connection((node.host, port))
                stack.enter_context(trust.wrap_socket(client, server_hostname="localhost"))
            until(lambda: all(map(count_clients, workers_of(node))))


def test_no_thread_takes_a_signal_from_the_first_process(tmp_path):
    """It would wait for ever for a worker that has ended."""
    with running_node(tmp_path, drives=1, arguments=TWO) as node:
        pid = node.process.pid
        newest = max(int(thread.name) for thread in Path(f"/proc/{pid}/task").iterdir())
        if ctypes.CDLL(None).tgkill(pid, newest, signal.SIGTERM):  # that thread has just ended
            node.process.send_signal(signal.SIGTERM)
        assert node.process.wait(timeout=PATIENCE) == 0


@pytest.mark.parametrize("stop", [signal.SIGTERM, signal.SIGINT])
def test_a_start_that_waits_for_a_hung_disk_can_be_stopped(tmp_path, stop):
    writers = []
    with running_node(tmp_path, drives=1, arguments=TWO) as node:
        assert node.stop() == 0
        key = node.state / CERTIFICATE_KEY_FILE
        key.unlink()
        os.mkfifo(key, 0o600)
        node.start(wait=False)
        until(lambda: writers.append(open_for_reader(key)) or writers[-1])
        node.process.send_signal(stop)
        try:
            assert node.process.wait(PATIENCE) != 0
        finally:
            os.close(writers[-1])


@pytest.mark.parametrize("victim", [0, 1])
def test_a_worker_that_dies_is_replaced_while_the_other_goes_on(tmp_path, victim):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "some")
        check(node, "some")
        before = workers_of(node)
        others = [key for key in KEYS if home_of(node, "some", key) != victim]
        os.kill(before[victim], signal.SIGKILL)
        for _ in range(10):
            with client_of(node) as client:
                assert {client.ask("GET", f"/some/{key}")[0] for key in others} == {200}

        until(lambda: is_whole(node, "some"))
        after = workers_of(node)
        assert len(after) == 2
        assert before[1 - victim] in after
        node.wait_logged("worker_replaced")
        assert node.stop() == 0


def test_a_worker_that_stands_still_on_a_busy_machine_is_waited_for(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "some")
        first = workers_of(node)[0]  # it has the registers of the buckets
        os.kill(first, signal.SIGSTOP)
        waking = threading.Timer(3.0, os.kill, (first, signal.SIGCONT))
        waking.start()
        try:
            for number in range(4):  # of these clients each worker gets some
                with client_of(node) as client:
                    assert client.ask("PUT", f"/new-{number}")[0] == 200
                    assert client.ask("GET", "/some", query="list-type=2")[0] == 200
        finally:
            waking.join()


def test_workers_end_with_a_node_that_is_killed(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "some")
        workers = workers_of(node)
        node.kill()
        until(lambda: not any(Path(f"/proc/{pid}").exists() for pid in workers))
        node.start()
        check(node, "some")


def test_a_lost_state_folder_is_made_anew_from_the_drives(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "some")
        assert node.stop() == 0
        key = (node.state / "cluster.key").read_bytes()
        shutil.rmtree(node.state)
        node.state.mkdir(mode=0o700)
        write_private(node.state / "cluster.key", key)
        node.arguments = ()
        node.start()
        assert len(workers_of(node)) == 2
        check(node, "some")


def test_lost_parts_of_the_state_folder_are_made_anew(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        fill(node, "some")
        node.arguments = ()
        for names in (("authority.pem", "worker1/cluster.key"), ("worker1/node-key.pem",)):
            assert node.stop() == 0
            for name in names:
                (node.state / name).unlink()
            node.start()
            assert len(workers_of(node)) == 2
            check(node, "some")


def test_a_store_gets_further_workers_and_keeps_them(tmp_path):
    with running_node(tmp_path) as node:
        assert not workers_of(node)
        fill(node, "old")
        assert node.stop() == 0
        node.start()
        assert not workers_of(node)  # nobody asked for more
        assert node.stop() == 0
        node.arguments = TWO
        node.start()
        check(node, "old")
        node.wait_logged("buckets that exist stay")

        def has_new_set():
            return len(json.loads(node.storectl("cluster", "status", "--json").stdout)["sets"]) == 2

        until(has_new_set)
        fill(node, "new")
        check(node, "new")
        assert node.stop() == 0
        node.arguments = ("--workers", "1")
        node.start(wait=False)
        assert node.process.wait(timeout=PATIENCE) == exits.CONFIG
        node.process = None
        assert "the store has 2 workers" in node.log.read_text()
        node.arguments = ()
        node.start()
        check(node, "old")
        check(node, "new")


@pytest.mark.parametrize(
    ("arguments", "status", "says"),
    [
        (("--workers", str(memory_bytes() // (256 << 20) + 1)), exits.CONFIG, "MiB of memory"),
        (("--workers", "2", "--peer-listen", "127.0.0.1:65535"), exits.CONFIG, "take a lower one"),
        (("--workers", "2", "--erasure", "5+2"), exits.CONFIG, "7"),
        (("--workers", "2", "--listen", "192.0.2.1:9000"), exits.FAILED, "192.0.2.1"),
    ],
)
def test_what_workers_cannot_do_is_refused_with_advice(tmp_path, arguments, status, says):
    node = NodeProcess(tmp_path, 6, "AKSOME", "some-secret-key", arguments)
    node.start(wait=False)
    assert node.process.wait(timeout=PATIENCE) == status
    assert says in node.log.read_text()
    assert not any(node.drive(number).exists() for number in range(1, 7))


def test_a_folder_that_cannot_be_written_ends_the_start_of_all_workers(tmp_path):
    node = NodeProcess(tmp_path, 6, "AKSOME", "some-secret-key", TWO)
    node.drive(3).symlink_to("/proc/self/fdinfo")  # nobody can make folders there
    node.start(wait=False)
    assert node.process.wait(timeout=PATIENCE) == exits.CONFIG
    assert node.log.read_text().count("storectl:") == 1


@pytest.mark.parametrize("store", ["new", "existing", "with peers"])
def test_only_a_new_store_without_peers_gets_a_worker_for_each_core_by_itself(tmp_path, store):
    arguments = ("--peer-listen", "127.0.0.1:0") if store == "with peers" else ()
    node = NodeProcess(tmp_path, 6, "AK" + "A" * 18, "s" * 40, arguments)
    try:
        if store == "existing":
            node.start()
            node.stop()
        node.settings = NO_RESERVE | {"STORECTL_NODE_WORKERS": "0"}
        node.start()
        wanted = fitting_workers(usable_cores(), memory_bytes()) if store == "new" else 1
        assert len(said(node, "node", "list")) == wanted
    finally:
        if node.process is not None:
            node.kill()


def test_a_fault_that_is_tried_out_hits_the_whole_disk(tmp_path):
    with running_node(tmp_path, arguments=TWO) as node:
        node.stop()
        node.settings = NO_RESERVE | {"STORECTL_DRIVE_MIN_FREE_MIB": "1"}  # full: below this
        node.start()
        fill(node, "bucket")

        def hit(fault):
            return node.storectl("chaos", "drive", fault, str(node.drive(1)), "--i-may-lose-data")

        def count_active():
            return sum(row["state"] == "active" for row in said(node, "drive", "list"))

        wait_for(lambda: len(list(node.drive(1).glob("**/shards/*/*"))) == len(KEYS))
        assert hit("corrupt").stdout == f"{len(KEYS)} shard files were damaged\n"
        check(node, "bucket")
        for fault, active in (("fill", 10), ("heal", 12), ("kill", 10), ("return", 12)):
            assert hit(fault).returncode == exits.OK
            wait_for(lambda active=active: count_active() == active)
