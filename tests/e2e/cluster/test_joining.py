"""After an operator's mistake in forming or joining a cluster, the start says what to do and changes nothing."""

import contextlib
import re
import shutil
import signal
import sys
import time

import attrs
import pytest

from cli import exits
from tests.support.checkout import ROOT
from tests.support.e2e.cluster import ClusterOfProcesses, free_port, running_cluster
from tests.support.e2e.node import NodeProcess

pytestmark = [pytest.mark.e2e, pytest.mark.slow]
FAST_CLOCK = """
import sys, time
now = time.time_ns
time.time_ns = lambda: now() + 100 * 10**9
from cli.main import main
main(sys.argv[4:])  # what follows `python -m cli.main`
"""


def make_node(root, *arguments, drives=1):
    return NodeProcess(root, drives, "AKSOME", "some-secret-key", arguments)


def refused(node):
    """Returns the exit status and the output of a start that fails."""
    node.start(wait=False)
    try:
        status = node.process.wait(timeout=120)
    finally:
        if node.process.poll() is None:
            node.kill()
    node.process = None
    return status, node.log.read_text()


@attrs.frozen
class Waiting:
    """The first node of a cluster of three, which waits for the others."""

    cluster: ClusterOfProcesses
    token: str

    @property
    def seed(self):
        return f"--seed=127.0.0.1:{self.cluster.peer_ports[0]}"


@pytest.fixture(scope="module")
def first(tmp_path_factory):
    root, port = tmp_path_factory.mktemp("first"), free_port()
    node = make_node(root, f"--peer-listen=127.0.0.1:{port}", "--bootstrap=3", "--erasure=2+1")
    cluster = ClusterOfProcesses([node], [port])
    node.start(wait=False)
    try:
        yield Waiting(cluster, cluster.token(0, "--uses", "2"))
    finally:
        node.kill()


@pytest.fixture
def token_file(tmp_path, first):
    path = tmp_path / "token"
    path.write_text(first.token)
    path.chmod(0o600)
    return path


def test_the_first_node_says_how_the_others_join(first):
    for text in ("present=1 wanted=3", "storectl node token --uses 2"):
        first.cluster.nodes[0].wait_logged(text)


@pytest.mark.parametrize(
    ("peers", "message"),
    [
        ((), "--peer-listen HOST:PORT"),
        (("--peer-listen=here",), "node.peer_listen: 'here' is not HOST:PORT"),
        (("--peer-listen=:{free}",), "--peer-address"),
        (("--peer-listen=127.0.0.1:{free}", "--peer-address=127.0.0.1:1"), "cannot reach the new node at 127.0.0.1:1"),
        (("--peer-listen=127.0.0.1:{taken}",), "in use"),
    ],
)  # fmt: skip
def test_an_address_that_others_cannot_use_is_refused(tmp_path, first, token_file, peers, message):
    ports = {"free": free_port(), "taken": first.cluster.peer_ports[0]}
    addresses = [argument.format(**ports) for argument in peers]
    node = make_node(tmp_path, first.seed, f"--token-file={token_file}", *addresses)
    status, log = refused(node)
    assert status == exits.CONFIG
    assert message in log
    assert "Traceback" not in log


def test_an_unusable_token_is_refused(tmp_path, first, token_file):
    node = make_node(
        tmp_path, first.seed, f"--token-file={token_file}", f"--peer-listen=127.0.0.1:{free_port()}"
    )
    token_file.chmod(0o644)
    short = first.cluster.token(0, "--expires", "1s")
    time.sleep(1.1)
    for text, message in (("password", "this is not a join token"), (short, "has expired")):
        token_file.write_text(text)
        status, log = refused(node)
        assert status == exits.CONFIG
        assert message in log
        assert f"other users can read the secret in {token_file}" in log
    token_file.unlink()
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "`storectl node token` prints one" in log


@pytest.mark.long
def test_a_node_whose_clock_is_far_off_has_to_wait(tmp_path, first, token_file):
    script = tmp_path / "fast_clock.py"
    script.write_text(FAST_CLOCK)
    node = make_node(
        tmp_path, first.seed, f"--token-file={token_file}", f"--peer-listen=127.0.0.1:{free_port()}"
    )
    node.wrapper = (sys.executable, str(script))
    node.start(wait=False)
    try:
        node.wait_logged("the node joins when they agree")
    finally:
        node.kill()
    log = node.log.read_text()
    assert "JoiningWaits" in log
    assert re.search(r"clock is (9\d|100) s ahead", log)  # less by the time of the handshake
    assert "NTP" in log


def make_version(directory, file, constant):
    """Creates a checkout in which `constant` is 2 instead of 1."""
    for package in ("cli", "cluster", "ext", "s3"):
        shutil.copytree(
            ROOT / package, directory / package, ignore=shutil.ignore_patterns("__pycache__")
        )
    changed = directory / file
    text = changed.read_text()
    assert f"{constant}: Final = 1\n" in text
    changed.write_text(text.replace(f"{constant}: Final = 1\n", f"{constant}: Final = 2\n"))
    return directory


@pytest.mark.long
def test_a_node_of_another_version_does_not_join(tmp_path, first, token_file):
    node = make_node(
        tmp_path, first.seed, f"--token-file={token_file}", f"--peer-listen=127.0.0.1:{free_port()}"
    )
    node.source = make_version(tmp_path / "other", "cluster/node/join/messages.py", "PROTOCOL")
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "install the same version of storectl on both" in log
    assert "Traceback" not in log


@pytest.mark.long
def test_members_of_two_versions_say_what_to_do(tmp_path):
    other = make_version(tmp_path / "other", "cluster/transport/greeting.py", "_VERSION")
    with running_cluster(tmp_path, nodes=2, erasure="2+2") as cluster:
        updated = cluster.nodes[1]
        updated.stop()
        updated.source = other
        updated.start(wait=False)
        for node in cluster.nodes:
            node.wait_logged("install the same version of storectl on both")
        status = cluster.nodes[0].storectl("cluster", "status").stdout
        assert "install the same version of storectl on both" in status


def test_a_node_that_was_about_to_join_does_not_form_its_own_store(tmp_path, first, token_file):
    peers = f"--peer-listen=127.0.0.1:{free_port()}"
    node = make_node(tmp_path, first.seed, f"--token-file={token_file}", peers)
    node.start(wait=False)
    node.wait_logged("the cluster is waiting for more nodes: 2 of")
    assert node.stop() == 0
    node.arguments = (peers,)
    status, log = refused(node)
    assert status == exits.CONFIG
    assert "start it as before, with --seed" in log


@pytest.mark.long
def test_a_first_node_that_is_stopped_while_it_waits_keeps_its_tokens(tmp_path):
    port = free_port()
    peers = (f"--peer-listen=127.0.0.1:{port}", "--bootstrap=2", "--erasure=1+1")
    first = make_node(tmp_path / "first", *peers)
    first.root.mkdir()
    cluster = ClusterOfProcesses([first], [port])
    first.start(wait=False)
    try:
        token = cluster.token()
        first.process.send_signal(signal.SIGINT)
        assert first.process.wait(timeout=120) == 0
        first.process = None
        first.start(wait=False)
        cluster.join(tmp_path / "second", 1, token)
        cluster.wait_ready()
    finally:
        for node in cluster.nodes:
            node.kill()


@pytest.mark.long
def test_the_first_node_exits_with_the_required_number_if_the_code_needs_more_drives(tmp_path):
    port = free_port()
    peers = (f"--peer-listen=127.0.0.1:{port}", "--bootstrap=2", "--erasure=2+1")
    first = make_node(tmp_path / "first", *peers)
    first.root.mkdir()
    cluster = ClusterOfProcesses([first], [port])
    first.start(wait=False)
    try:
        second = cluster.join(tmp_path / "second", 1, cluster.token())
        assert first.process.wait(timeout=120) == exits.CONFIG
        assert "2+1 needs at least 3 drives, not 2" in first.log.read_text()
        first.process = None
        first.arguments = (*peers[:2], "--erasure=1+1")
        first.start(wait=False)  # the other has waited for it
        cluster.wait_ready()
        assert second.starts == 1
    finally:
        for node in cluster.nodes:
            if node.process is not None:
                node.kill()


@pytest.mark.long
def test_a_lost_state_directory_is_recreated_from_that_of_another_node(tmp_path):
    with running_cluster(tmp_path, nodes=2, drives=1, erasure="1+1") as cluster:
        first, second = cluster.nodes
        assert second.stop() == 0
        shutil.rmtree(second.state)
        status, log = refused(second)
        assert status == exits.CONFIG
        assert f"storectl cluster restore FILE --state {second.state}" in log
        passphrase = tmp_path / "passphrase"
        passphrase.write_text("correct horse battery")
        passphrase.chmod(0o600)
        given = (str(tmp_path / "backup"), f"--passphrase-file={passphrase}")
        assert first.storectl("cluster", "backup", *given).returncode == 0
        assert second.storectl("cluster", "restore", *given).returncode == 0
        second.start(wait=False)
        cluster.wait_ready(1)
        with contextlib.closing(cluster.client(1)) as client:
            assert client.ask("PUT", "/back")[0] == 200


@pytest.mark.long
def test_drives_of_a_cluster_stay_in_it(tmp_path):
    with running_cluster(tmp_path, nodes=2, drives=1, erasure="1+1") as cluster:
        second = cluster.nodes[1]
        used = tmp_path / "node1.token"

        # The token was for the initial nodes, and admits no further node.
        peers = f"--peer-listen=127.0.0.1:{free_port()}"
        seed = f"--seed=127.0.0.1:{cluster.peer_ports[0]}"
        other = make_node(tmp_path / "other", seed, f"--token-file={used}", peers)
        other.root.mkdir()
        status, log = refused(other)
        assert status == exits.CONFIG
        assert "the token is used up" in log

        # A node with its own store cannot join another cluster.
        other.arguments = ("--bootstrap=1",)
        other.start()
        assert other.stop() == 0
        fresh = tmp_path / "fresh"
        fresh.write_text(cluster.token())
        fresh.chmod(0o600)
        other.arguments = (seed, f"--token-file={fresh}", peers)
        status, log = refused(other)
        assert status == exits.CONFIG
        assert "these drives belong to cluster" in log

        # Nor is a member's store replaced by a new one.
        assert second.stop() == 0
        before = second.arguments
        second.arguments = (before[0], "--bootstrap=2")
        status, log = refused(second)
        assert status == exits.CONFIG
        assert "start without --bootstrap" in log

        # A restart needs no token, though the command line still names its file.
        used.unlink()
        second.arguments = before
        second.start(wait=False)
        cluster.wait_ready()
