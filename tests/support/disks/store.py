"""A store of real nodes whose drives and state directories are model disks."""

import contextlib
import secrets
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

import attrs

from cli.client import send_request
from cluster.admin.api.base import AdminError, AdminRequest
from cluster.admin.api.healing import GetScrubStatus, StartScrub
from cluster.admin.api.status import GetClusterStatus
from tests.support.disks.bucket import BUCKET, Bucket, content_of
from tests.support.disks.disk import GIB, Disk, FileSystem, mounted_disk
from tests.support.disks.fill import fill_bucket
from tests.support.e2e.cluster import ClusterOfProcesses, Place, running_cluster
from tests.support.e2e.node import NodeProcess

_PATIENCE_SECONDS = 120


@attrs.frozen
class Shape:
    """The composition of a store. Six drives have the code 4+2."""

    file_system: FileSystem = "xfs"
    nodes: int = 1
    workers: int = 1  # of each node
    drives: int = 6  # of all nodes
    ssds: int = 0  # of all nodes: disks that always answer at once, and hold the indexes

    def __str__(self) -> str:
        ssds = f"-ssds{self.ssds}" if self.ssds else ""
        return (
            f"{self.file_system}-nodes{self.nodes}-workers{self.workers}-drives{self.drives}{ssds}"
        )


class Store:
    """A store with one bucket. `disks` holds the drives, and `state_disks` the state directories, node by node."""

    def __init__(
        self,
        cluster: ClusterOfProcesses,
        disks: list[Disk],
        state_disks: list[Disk],
        ssds: list[Disk],
    ) -> None:
        self.cluster, self.nodes = cluster, cluster.nodes
        self.disks, self.state_disks, self.ssds = disks, state_disks, ssds
        self.all_disks = disks + state_disks + ssds
        self.bucket = Bucket(self.nodes)

    def start(self) -> None:
        """Starts the nodes that are stopped, and waits until all serve."""
        for node in self.nodes:
            if node.process is None:
                node.start(wait=False)
        self.cluster.wait_connected()

    def stop(self) -> None:
        """Stops all nodes gracefully."""
        for node in self.nodes:
            if node.process is not None:
                assert node.stop() == 0, node.log.read_text()

    def kill(self) -> None:
        """Ends all nodes with SIGKILL."""
        for node in self.nodes:
            if node.process is not None:
                node.kill()

    def start_cold(self) -> None:
        """Starts or restarts the nodes with empty caches, as after a reboot."""
        self.stop()
        for disk in self.all_disks:
            disk.remount()
        self.start()

    def set_slowness(self, factor: float) -> None:
        """Makes the drives as slow as hard disks with 1, and instant with 0."""
        for disk in self.disks:
            disk.control.slowness = factor

    def move_indexes(self, *options: str) -> None:
        """Runs `drive move-index` on each node."""
        for node in self.nodes:
            result = node.storectl("drive", "move-index", "--yes", *options, timeout=300)
            assert result.returncode == 0, result.stdout + result.stderr

    def load(self, keys: list[str], size: int) -> None:
        """Stores many inline objects quickly, and leaves the store stopped."""
        if len(self.nodes) > 1:
            self.bucket.put_all(keys, size)
            self.wait_healthy()
            self.stop()
            return
        self.stop()
        objects = {key: content_of(key, size) for key in keys}
        drives = [str(disk.path) for disk in self.disks]
        fill_bucket(
            drives, str(self.nodes[0].state), BUCKET, ((key.encode(), objects[key]) for key in keys)
        )
        self.bucket.expected |= objects

    def admin[R](self, request: AdminRequest[R], node: int = 0) -> R:
        """Executes an admin operation."""
        return send_request(self.nodes[node].state, request)

    def log(self) -> str:
        """Returns what the nodes have logged since their last start."""
        return "".join(node.log.read_text() for node in self.nodes)

    def is_running(self) -> bool:
        """Returns whether no node has ended."""
        return all(node.process and node.process.poll() is None for node in self.nodes)

    def problems(self) -> list[str]:
        """Returns why the store does not have its full redundancy, according to its status."""
        status = self.admin(GetClusterStatus())
        found = [
            f"{one.path} is {one.state} ({one.reason}), and lacks {one.missing_shards} shards"
            for one in status.drives
            if (one.state, one.votes, one.is_complete, one.missing_shards)
            != ("active", True, True, 0)
        ]
        if status.catching_up:
            found.append(f"{status.catching_up} writes have not reached all drives")
        return found

    def wait_healthy(self, seconds: float = _PATIENCE_SECONDS) -> None:
        """Waits until all drives are in service, and none is known to lack anything."""
        deadline = time.monotonic() + seconds
        while problems := self.problems():
            assert time.monotonic() < deadline, problems
            time.sleep(0.2)

    def scrub(self, disk: Disk | None = None, seconds: float = _PATIENCE_SECONDS) -> int:
        """Scrubs all drives or one of the first node, and returns the number of corruptions that were found."""
        path, begun_ms = str(disk.path) if disk else "", self.admin(GetScrubStatus()).now_ms
        deadline = time.monotonic() + seconds
        asked: set[str] = set()
        while True:
            drives = [one for one in self.admin(GetScrubStatus()).drives if path in ("", one.path)]
            if (
                new := {one.drive for one in drives} - asked
            ):  # the scrub may lead to the renewal of a drive
                with contextlib.suppress(*[AdminError] * bool(asked)):
                    self.admin(StartScrub(drive=path))
                    asked |= new
            elif drives and all((one.checked_ms or 0) >= begun_ms for one in drives):
                return sum(one.corruptions or 0 for one in drives)
            assert time.monotonic() < deadline, f"the scrub does not end: {drives}"
            time.sleep(0.2)


@contextlib.contextmanager
def running_store(
    root: Path, shape: Shape, *, disk_bytes: int = 64 * GIB, settings: Mapping[str, str] = {}
) -> Iterator[Store]:
    """Yields a new store that serves. `settings` holds environment variables. The nodes' logs stay below `root`."""
    drives = shape.drives // shape.nodes
    homes = [root / f"node{number}" for number in range(shape.nodes)]
    with contextlib.ExitStack() as stack:
        disks = [
            stack.enter_context(
                mounted_disk(home / f"drive{number}", shape.file_system, disk_bytes)
            )
            for home in homes
            for number in range(1, drives + 1)
        ]
        state_disks = [
            stack.enter_context(mounted_disk(home / "state", "ext4", GIB)) for home in homes
        ]
        for disk in state_disks:
            disk.path.chmod(0o700)
        fast = [
            [home / f"ssd{number + 1}" for number in range(shape.ssds // shape.nodes)]
            for home in homes
        ]
        ssds = [
            stack.enter_context(mounted_disk(path, shape.file_system, disk_bytes))
            for paths in fast
            for path in paths
        ]
        own = [
            {**settings, "STORECTL_NODE_INDEX_DIRECTORIES": ",".join(map(str, paths))}
            for paths in fast
        ]
        if shape.nodes > 1:
            cluster = stack.enter_context(
                running_cluster(
                    root,
                    nodes=shape.nodes,
                    drives=drives,
                    workers=shape.workers,
                    place_of=lambda number: Place(settings=own[number]),
                )
            )
        else:
            keys = "AK" + secrets.token_hex(9).upper(), secrets.token_hex(20)
            node = NodeProcess(homes[0], drives, *keys, (f"--workers={shape.workers}",), own[0])
            cluster = ClusterOfProcesses([node], [])
        store = Store(cluster, disks, state_disks, ssds)
        stack.callback(store.kill)
        store.start()
        store.bucket.request("PUT")
        try:
            if ssds:
                store.move_indexes()
            yield store
        except Exception:
            print(store.log()[-10_000:])
            raise
