"""Several real nodes as one cluster, for tests: the first waits for the others, which join with its token."""

import contextlib
import http.client
import itertools
import os
import random
import secrets
import socket
import time
from collections.abc import Callable, Iterator, Mapping
from pathlib import Path

import attrs

from cli.client import send_request
from cluster.admin.api.nodes import ListNodes
from tests.support.e2e.client import Client, connect_to
from tests.support.e2e.node import NO_RESERVE, NodeProcess

READY_SECONDS = 120.0


def _find_ephemeral_start() -> int:
    """Returns the port from which the kernel assigns ports, if that leaves enough below. Some sandboxes lower it."""
    with contextlib.suppress(OSError):
        first = int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
        if first >= 14_000:
            return first
    return 32_768


def _share_of_ports() -> Iterator[int]:
    """Returns a range of ports reserved for this test process, because a port is not bound at once."""
    process = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    processes = int(os.environ.get("PYTEST_XDIST_WORKER_COUNT", "1"))
    share = (_find_ephemeral_start() - 12_000) // processes
    own = range(12_000 + process * share, 12_000 + (process + 1) * share)
    return itertools.islice(itertools.cycle(own), random.randrange(share), None)


_ports = _share_of_ports()


def free_port(count: int = 1) -> int:
    """Returns the first of `count` consecutive ports that are free for UDP and TCP.

    They are below the ephemeral range, so that a stopped node finds its port free when it restarts.
    """
    while True:
        ports = list(itertools.islice(_ports, count))
        if ports == sorted(ports) and all(map(_is_free, ports)):
            return ports[0]


def _is_free(port: int) -> bool:
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


def use_transport(monkeypatch, transport: str) -> str:
    """Sets node.transport for the nodes of a test, unless the whole run has set it. Returns the value in force."""
    transport = os.environ.get("STORECTL_NODE_TRANSPORT", transport)
    monkeypatch.setenv("STORECTL_NODE_TRANSPORT", transport)
    return transport


def is_ready(node: NodeProcess) -> bool:
    """Returns whether the node reports itself as ready."""
    try:
        with contextlib.closing(connect_to(node.endpoint, timeout=60)) as connection:
            connection.request("GET", "/-/ready")
            return connection.getresponse().status == 200
    except OSError, http.client.HTTPException:
        return False


@attrs.frozen
class Place:
    """The address of a node, its wrapper command, and optionally another checkout to run."""

    host: str = "127.0.0.1"
    wrapper: tuple[str, ...] = ()
    source: Path | None = None
    settings: Mapping[str, str] = NO_RESERVE
    stays_quiet: bool = False  # see NodeProcess

    def node(
        self, root: Path, drives: int, keys: tuple[str, str], port: int, *arguments: str
    ) -> NodeProcess:
        """A node with new drives, which is not started. Its peers reach it at `port`."""
        node = NodeProcess(
            root, drives, *keys, (f"--peer-listen={self.host}:{port}", *arguments),
            host=self.host, wrapper=self.wrapper, source=self.source, settings=self.settings,
            stays_quiet=self.stays_quiet,
        )  # fmt: skip
        for number in range(1, drives + 1):
            node.drive(number).mkdir(parents=True, exist_ok=True)
        return node


@attrs.define
class ClusterOfProcesses:
    """Nodes by number, from 0 on."""

    nodes: list[NodeProcess]
    peer_ports: list[int]
    place_of: Callable[[int], Place] = lambda _: Place()
    workers: int = 1  # of each node

    def wait_ready(self, *numbers: int) -> None:
        """Waits until these nodes are ready, or all nodes if none is given."""
        deadline = time.monotonic() + READY_SECONDS
        for number in numbers or range(len(self.nodes)):
            node = self.nodes[number]
            while not is_ready(node):
                assert node.process is not None
                if node.process.poll() is not None or time.monotonic() > deadline:
                    raise AssertionError(f"node {number} is not ready:\n{node.log.read_text()}")
                time.sleep(0.05)
            node.wait_ready()

    def wait_connected(self) -> None:
        """Waits until all nodes are ready and fully connected. Readiness needs only a quorum."""
        self.wait_ready()
        deadline = time.monotonic() + READY_SECONDS
        for node in self.nodes:
            while sum(row.is_up for row in send_request(node.state, ListNodes())) < len(self.nodes):
                assert time.monotonic() < deadline, node.log.read_text()
                time.sleep(0.05)

    def client(self, number: int) -> Client:
        """A client of one node."""
        node = self.nodes[number]
        return Client(node.endpoint, node.access_key, node.secret_key)

    def token(self, number: int = 0, *arguments: str) -> str:
        """A join token, from a node that may still be bootstrapping the cluster."""
        deadline = time.monotonic() + READY_SECONDS
        while True:
            answer = self.nodes[number].storectl("node", "token", *arguments)
            if answer.returncode == 0:
                return answer.stdout.strip()
            if time.monotonic() > deadline:
                raise AssertionError(answer.stderr)
            time.sleep(0.1)

    def join(self, root: Path, drives: int, token: str, *seeds: int) -> NodeProcess:
        """Starts another node, which joins through the nodes with these numbers."""
        first, port = self.nodes[0], free_port()
        file = root.parent / f"{root.name}.token"
        file.write_text(token)
        file.chmod(0o600)
        named = [
            f"--seed={self.place_of(seed).host}:{self.peer_ports[seed]}" for seed in seeds or (0,)
        ]
        node = self.place_of(len(self.nodes)).node(
            root,
            drives,
            (first.access_key, first.secret_key),
            port,
            f"--token-file={file}",
            *named,
            f"--workers={self.workers}",
        )
        self.nodes.append(node)
        self.peer_ports.append(port)
        node.start(wait=False)
        return node


@contextlib.contextmanager
def running_cluster(
    root: Path,
    *,
    nodes: int = 3,
    drives: int = 2,
    erasure: str = "4+2",
    workers: int = 1,
    place_of: Callable[[int], Place] = lambda _: Place(),
) -> Iterator[ClusterOfProcesses]:
    """Yields a cluster that is ready, and kills its remaining processes afterwards."""
    port, keys = (
        free_port(),
        ("AK" + secrets.token_hex(9).upper(), secrets.token_hex(20)),
    )
    first = place_of(0).node(
        root / "node0",
        drives,
        keys,
        port,
        f"--bootstrap={nodes}",
        f"--erasure={erasure}",
        f"--workers={workers}",
    )
    cluster = ClusterOfProcesses([first], [port], place_of, workers)
    try:
        first.start(wait=False)
        token = cluster.token(0, "--uses", str(nodes - 1))
        for number in range(1, nodes):
            cluster.join(root / f"node{number}", drives, token)
        cluster.wait_connected()
        yield cluster
    finally:
        for node in cluster.nodes:
            if node.process is not None:
                node.kill()
