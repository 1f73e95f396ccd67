"""The cluster of a chaos run: its nodes, its status, and whether it has recovered."""

import itertools
import json
import random
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import attrs

from cli.chaos import faults
from cli.chaos.records import Wrong
from cli.client import send_request
from cli.demo.local_cluster import DRIVES, LocalNode, StartError
from cluster.admin.api.base import AdminError
from cluster.admin.api.healing import GetScrubStatus, StartScrub
from cluster.admin.api.status import ClusterStatus, FaultTolerance, GetClusterStatus
from cluster.state.directory import CREDENTIALS_FILE
from cluster.state.secrets import KeyPair

NODES = 3
RECOVERY_SECONDS = 180  # the run fails if the store takes longer to recover, or to let a node stop
_PORTS = range(10_000, 12_000)  # below those that the kernel gives to outgoing connections
_SETTINGS = {
    "STORECTL_DRIVE_MIN_FREE_MIB": "16",
    "STORECTL_DRIVE_MIN_FREE_RATIO": "0",
    "STORECTL_MEMORY_BUFFER_MIB": "64",
    "STORECTL_DRIVE_TIMEOUT_SECONDS": "12",
    "STORECTL_NODE_WORKERS": "2",
}


@attrs.frozen
class ChaosDrive:
    """A drive of the cluster."""

    name: str  # its id
    node: LocalNode
    directory: Path


class ChaosCluster:
    """Three nodes under the new directory `root`. `rng` makes the random choices of the faults."""

    def __init__(self, root: Path, rng: random.Random) -> None:
        (root / faults.MARK).touch()
        self.rng = rng
        ports = reserve_ports(2 * NODES)
        self.nodes = [
            LocalNode(
                root,
                number + 1,
                f"127.0.0.1:{ports[2 * number]}",
                f"127.0.0.1:{ports[2 * number + 1]}",
                _SETTINGS,
            )
            for number in range(NODES)
        ]
        self.wrong: list[Wrong] = []  # violations found by the scenarios' own checks
        self.drained: set[str] = set()  # S3 addresses to which a load balancer would send nothing
        self._baseline: FaultTolerance | None = None  # the fault tolerance of the healthy store
        self._scrubs_before: dict[str, int] | None = None  # None unless a scrub is pending

    def keys(self) -> KeyPair:
        """Returns the root credentials. The cluster must have been started."""
        pair = json.loads((self.nodes[0].state / CREDENTIALS_FILE).read_text())
        return KeyPair(access_key=pair["access_key"], secret_key=pair["secret_key"])

    def drives(self) -> list[ChaosDrive]:
        """Returns the drives that hold objects, sorted by path."""
        rows = [row for row in self.status().drives if row.set is not None]
        nodes = {node.directory: node for node in self.nodes}
        return [
            ChaosDrive(row.drive, nodes[Path(row.path).parent], Path(row.path))
            for row in sorted(rows, key=lambda row: row.path)
        ]

    def choose_drive(self) -> ChaosDrive:
        """Returns a random drive that holds objects."""
        return self.rng.choice(self.drives())

    def start_scrub(self, node: LocalNode) -> None:
        """Starts a scrub of all drives. The store does not count as recovered until it has finished."""
        self._scrubs_before = self._finished_scrubs()
        send_request(node.state, StartScrub())

    def _finished_scrubs(self) -> dict[str, int]:
        """Returns the start time of the latest scrub of each drive that has finished it."""
        rows = send_request(self.nodes[0].state, GetScrubStatus()).drives
        return {row.drive: row.begun_ms or 0 for row in rows if row.progress == 1}

    def _is_scrubbed(self) -> bool:
        """Returns whether all drives were scrubbed since the last corruption, which is undetected until then."""
        before = self._scrubs_before
        if before is None:
            return True
        scrubs = self._finished_scrubs()
        scrubbed_again = [name for name, begun_ms in scrubs.items() if begun_ms != before.get(name)]
        if len(scrubs) < NODES * DRIVES or len(scrubbed_again) < len(scrubs):
            return False
        self._scrubs_before = None
        return True

    def status(self) -> ClusterStatus:
        """Returns the cluster status from the first node that answers. Raises OSError."""
        problem: Exception = OSError("no node answers")
        for node in self.nodes:
            try:
                return send_request(node.state, GetClusterStatus())
            except (OSError, AdminError) as error:
                problem = error
        raise OSError(f"no node answers: {problem}")

    def wait(self, condition: Callable[[ClusterStatus], bool]) -> float | None:
        """Waits until the status meets the condition. Returns the monotonic time, or None on timeout."""
        deadline = time.monotonic() + RECOVERY_SECONDS
        while time.monotonic() < deadline:
            try:
                if condition(self.status()):
                    return time.monotonic()
            except OSError, AdminError:
                pass  # a node is down or starting
            time.sleep(0.25)
        return None

    def record_baseline(self) -> None:
        """Waits until the store is healthy, and records its fault tolerance as the baseline for recovery."""

        def has_recovered(status: ClusterStatus) -> bool:
            self._baseline = status.tolerates
            return _is_healthy(status)

        if self.wait(has_recovered) is None:
            raise StartError("the store is unhealthy before any fault was injected")

    def wait_recovered(self) -> float | None:
        """Waits until the store is as healthy as before the faults. Returns the time, or None on timeout.

        A scrub yields to the clients, so on a small machine it is given more time for as long as it advances.
        """

        def has_recovered(status: ClusterStatus) -> bool:
            return (
                self._is_scrubbed()
                and _is_healthy(status)
                and bool(status.tolerates == self._baseline)
            )

        progress = 0.0
        while True:
            recovered = self.wait(has_recovered)
            if recovered is not None or self._scrubs_before is None:
                return recovered
            before = progress
            with suppress(OSError):  # no node answers
                progress = self.status().scrub.progress or 0.0
            if progress <= before:
                return None


def _is_healthy(status: ClusterStatus) -> bool:
    """Returns whether all nodes and drives work, and no shard is known to be missing."""
    placed = [row for row in status.drives if row.set is not None]
    return bool(
        status.ready
        and status.missing_shards == 0
        and all(node.is_up for node in status.nodes)
        and all(row.state == "active" for row in placed)
    )


def reserve_ports(count: int) -> list[int]:
    """Returns ports that are free for TCP and UDP, and stay so while their node is down. Raises StartError."""
    ports = list(itertools.islice(filter(_reserve, _PORTS), count))
    if len(ports) < count:
        raise StartError(f"fewer than {count} of the ports {_PORTS[0]} to {_PORTS[-1]} are free")
    return ports


def _reserve(port: int) -> bool:
    """Keeps other runs from choosing a port until this process ends. Returns False if the port is in use."""
    with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
        try:
            tcp.bind(("127.0.0.1", port))
            udp.bind(("127.0.0.1", port))
        except OSError:
            return False
        tcp.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # lets a node listen there
        tcp.detach()
    return True
