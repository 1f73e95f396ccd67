"""The scenarios of a chaos run. Each function injects one fault, waits, and clears it."""

import socket
import subprocess
import time
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Literal, NamedTuple

from cli.chaos import faults
from cli.chaos.cluster import NODES, ChaosCluster, ChaosDrive
from cli.chaos.copied_node import start_copy
from cli.chaos.full_drive import fill_drive
from cli.chaos.resizing import grow_and_shrink
from cli.chaos.rolling_restart import restart_all_nodes
from cli.client import send_request
from cli.demo.local_cluster import DRIVES
from cluster.admin.api.drives import ListDrives, ReadmitDrives
from cluster.admin.api.faults import DriveFaultKind
from cluster.admin.api.status import ClusterStatus
from storectl.__main__ import STORECTL_COMMAND

_CLOCK_ERRORS_MS = (10 * 60_000, 2 * 3_600_000, 400 * 86_400_000)
Inject = Callable[[ChaosCluster, ChaosDrive], None]


class Scenario(NamedTuple):
    """A kind of fault. It is given a random drive, and affects that drive, its node, or all nodes."""

    scope: Literal["drive", "node", "cluster"]
    inject: Inject
    is_planned: bool = False  # no request may fail, not even its first attempt

    def target(self, drive: ChaosDrive) -> str:
        """Describes what the fault affects, for the verdict."""
        if self.scope == "cluster":
            return "all nodes"
        node = f"node {drive.node.number}"
        return node if self.scope == "node" else f"{node}, {drive.directory.name}"


def _kill_drive(_: ChaosCluster, drive: ChaosDrive) -> None:
    faults.kill_drive(drive.directory)
    time.sleep(15)  # a node polls its drives' directories every ten seconds
    faults.return_drive(drive.directory)


def _wipe_drive(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    faults.wipe_drive(drive.directory)
    cluster.wait(lambda status: _state_of(status, drive) != "active")
    subprocess.run(  # noqa: S603
        [
            *STORECTL_COMMAND,
            "drive",
            "replace",
            drive.name,
            "--yes",
            "--force",
            "--no-wait",
            "--state",
            str(drive.node.state),
        ],
        check=False,
        stdout=subprocess.DEVNULL,
    )


def _corrupt_drive(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    faults.corrupt_drive(drive.directory, cluster.rng)
    cluster.start_scrub(drive.node)


def _kill_node(_: ChaosCluster, drive: ChaosDrive) -> None:
    process = drive.node.process
    assert process is not None
    process.kill()
    process.wait()
    time.sleep(5)
    drive.node.start()


def _kill_gateways(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    host, _, port = drive.node.s3.rpartition(":")
    for _ in range(3):
        faults.demand_gateways(partial(socket.create_connection, (host, int(port))))
        time.sleep(2)
        faults.kill_gateway(drive.node.state, cluster.rng)


def _cut_off_node(_: ChaosCluster, drive: ChaosDrive) -> None:
    faults.cut_off(drive.node.state, is_cut_off=True)
    time.sleep(15)
    faults.cut_off(drive.node.state, is_cut_off=False)


def _jump_clocks(cluster: ChaosCluster, drive: ChaosDrive) -> None:
    """Shifts one clock, and then all clocks. Requests are refused while a clock is more than 15 minutes off."""
    for nodes in ([drive.node], cluster.nodes):
        error_ms = cluster.rng.choice((-1, 1)) * cluster.rng.choice(_CLOCK_ERRORS_MS)
        for wrong_ms in (error_ms, 0):
            for node in nodes:
                faults.shift_clock(node.state, wrong_ms)
            time.sleep(5)


def _on_one_drive(kind: DriveFaultKind, seconds: float) -> Inject:
    def inject(_: ChaosCluster, drive: ChaosDrive) -> None:
        faults.pretend(drive.node.state, drive.name, kind)
        time.sleep(seconds)
        faults.pretend(drive.node.state, drive.name, "none")

    return inject


def _on_many_drives(kind: DriveFaultKind, state: str, counts: Sequence[int]) -> Inject:
    """Injects a fault into several drives until one is in `state`. Their number is drawn from `counts`."""

    def inject(cluster: ChaosCluster, _: ChaosDrive) -> None:
        drives = cluster.rng.sample(cluster.drives(), cluster.rng.choice(counts))
        for drive in drives:
            faults.pretend(drive.node.state, drive.name, kind)
        cluster.wait(lambda status: any(_state_of(status, drive) == state for drive in drives))
        time.sleep(5)
        for drive in drives:
            faults.pretend(drive.node.state, drive.name, "none")
        cluster.wait(lambda status: status.ready)
        for drive in drives:  # a long run makes the drives flap: do not wait out their penalties
            rows = send_request(drive.node.state, ListDrives())
            if any(row.drive == drive.name and "held out" in row.reason for row in rows):
                send_request(drive.node.state, ReadmitDrives((drive.name,)))

    return inject


def _state_of(status: ClusterStatus, drive: ChaosDrive) -> str:
    return next((str(row.state) for row in status.drives if row.drive == drive.name), "")


SCENARIOS: Mapping[str, Scenario] = {
    "kill drive": Scenario("drive", _kill_drive),
    "wipe drive": Scenario("drive", _wipe_drive),
    "corrupt drive": Scenario("drive", _corrupt_drive),
    "fill drive": Scenario("drive", fill_drive),
    "hang drive": Scenario("drive", _on_one_drive("hang", 10)),
    "slow drive": Scenario("drive", _on_one_drive("slow", 15)),
    "all drives stall": Scenario("cluster", _on_many_drives("hang", "hung", [NODES * DRIVES])),
    "I/O errors that pass": Scenario(
        "cluster", _on_many_drives("errors", "faulty", [3, NODES * DRIVES])
    ),
    "clock jumps": Scenario("cluster", _jump_clocks),
    "kill node": Scenario("node", _kill_node),
    "kill gateway": Scenario("node", _kill_gateways),
    "cut off node": Scenario("node", _cut_off_node),
    "copy node": Scenario("node", start_copy),
    "grow and shrink": Scenario("cluster", grow_and_shrink),
    "rolling restart": Scenario("cluster", restart_all_nodes, is_planned=True),
}
