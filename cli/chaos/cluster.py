"""The cluster that a chaos run makes and breaks: its nodes, its status, and whether it is whole."""

import json
import random
import socket
import time
from collections.abc import Callable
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
_WHOLE_SECONDS = 180.0  # until a store that is not whole again counts as broken
_SETTINGS = {
    "STORECTL_DRIVE_MIN_FREE_MIB": "16", "STORECTL_DRIVE_MIN_FREE_RATIO": "0", "STORECTL_MEMORY_BUFFER_MIB": "64",
    "STORECTL_DRIVE_TIMEOUT_SECONDS": "12", "STORECTL_NODE_WORKERS": "2",
}  # fmt: skip


@attrs.frozen
class ChaosDrive:
    """A drive of the cluster."""

    name: str  # its id
    node: LocalNode
    directory: Path


class ChaosCluster:
    """Three nodes below `root`, a new directory. `rng` makes the choices of the faults."""

    def __init__(self, root: Path, rng: random.Random) -> None:
        (root / faults.MARK).touch()
        self.rng = rng
        ports = _free_ports(2 * NODES)
        self.nodes = [
            LocalNode(
                root, number + 1, f"127.0.0.1:{ports[2 * number]}", f"127.0.0.1:{ports[2 * number + 1]}", _SETTINGS
            )
            for number in range(NODES)
        ]  # fmt: skip
        self.wrong: list[Wrong] = []  # objects that a fault has checked itself, and missed
        self.drained: set[str] = set()  # S3 addresses to which a load balancer would send nothing
        self._usual: FaultTolerance | None = None  # the losses that the whole store tolerates
        self._checks_before: dict[str, int] | None = (
            None  # None: all damage that was done has been looked for
        )

    def keys(self) -> KeyPair:
        """The root credentials of the started cluster."""
        pair = json.loads((self.nodes[0].state / CREDENTIALS_FILE).read_text())
        return KeyPair(access_key=pair["access_key"], secret_key=pair["secret_key"])

    def drives(self) -> list[ChaosDrive]:
        """The drives that belong to an erasure set, in the order of their paths."""
        rows = [row for row in self.status().drives if row.set is not None]
        nodes = {node.directory: node for node in self.nodes}
        return [
            ChaosDrive(row.drive, nodes[Path(row.path).parent], Path(row.path))
            for row in sorted(rows, key=lambda one: one.path)
        ]

    def choose_drive(self) -> ChaosDrive:
        """Choose one of the drives that belong to an erasure set."""
        return self.rng.choice(self.drives())

    def start_scrub(self, node: LocalNode) -> None:
        """Start a scrub of all drives. The store does not count as whole until it has ended."""
        self._checks_before = self._begun_checks()
        send_request(node.state, StartScrub())

    def _begun_checks(self) -> dict[str, int]:
        """When each drive has begun the check of its data; without those that are not over."""
        rows = send_request(self.nodes[0].state, GetScrubStatus()).drives
        return {row.drive: row.begun_ms or 0 for row in rows if row.progress == 1}

    def _is_checked(self) -> bool:
        """Whether all drives have checked their data since the last damage: until then nobody knows what is wrong."""
        if self._checks_before is not None:
            checks = self._begun_checks()
            before = self._checks_before
            if len(checks) < NODES * DRIVES or any(
                checks[name] == before.get(name) for name in checks
            ):
                return False
            self._checks_before = None
        return True

    def status(self) -> ClusterStatus:
        """The status from the first node that answers. Raises OSError."""
        problem: Exception = OSError("no node answers")
        for node in self.nodes:
            try:
                return send_request(node.state, GetClusterStatus())
            except (OSError, AdminError) as error:
                problem = error
        raise OSError(f"no node answers: {problem}")

    def wait(self, condition: Callable[[ClusterStatus], bool]) -> float | None:
        """The time at which the status met the condition; None: it has not within three minutes."""
        deadline = time.monotonic() + _WHOLE_SECONDS
        while time.monotonic() < deadline:
            try:
                if condition(self.status()):
                    return time.monotonic()
            except (OSError, AdminError):
                pass  # a node is away, or starts
            time.sleep(0.25)
        return None

    def learn_usual(self) -> None:
        """Learn what losses the whole store tolerates: right after its start shards may still be late."""

        def is_whole(status: ClusterStatus) -> bool:
            self._usual = status.tolerates
            return _lacks_nothing(status)

        if self.wait(is_whole) is None:
            raise StartError("the store is not whole, though nobody has broken it")

    def wait_whole(self) -> float | None:
        """The time at which the store was as whole as before the faults; None: it never was."""

        def is_whole(status: ClusterStatus) -> bool:
            return (
                self._is_checked()
                and _lacks_nothing(status)
                and bool(status.tolerates == self._usual)
            )

        return self.wait(is_whole)


def _lacks_nothing(status: ClusterStatus) -> bool:
    """Whether all nodes and drives work, and no shard is known to be missing."""
    placed = [row for row in status.drives if row.set is not None]
    return bool(
        status.ready
        and status.missing_shards == 0
        and all(node.is_up for node in status.nodes)
        and all(row.state == "active" for row in placed)
    )


def _free_ports(count: int) -> list[int]:
    """Ports that are free for TCP and UDP now."""
    taken: list[socket.socket] = []
    ports: list[int] = []
    try:
        while len(ports) < count:
            tcp, udp = socket.socket(), socket.socket(type=socket.SOCK_DGRAM)
            taken += (tcp, udp)
            tcp.bind(("127.0.0.1", 0))
            try:
                udp.bind(tcp.getsockname())
            except OSError:
                continue
            ports.append(tcp.getsockname()[1])
    finally:
        for one in taken:
            one.close()
    return ports
