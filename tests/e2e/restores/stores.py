"""Builds each kind of store with the commands of the guides, and gives it a history of snapshots."""

import secrets
import time
from pathlib import Path

import attrs

from cluster.admin.api.status import ClusterStatus
from tests.e2e.restores.contents import Contents, change, fill
from tests.e2e.restores.machines import Machine
from tests.e2e.restores.snapshots import Snapshot
from tests.support.restores.cells import UNNOTICED_SECONDS, Kind, Moment
from tests.support.waiting import block_until

_PARITY = {Kind.SINGLE: 0, Kind.MIRROR: 1, Kind.SIX: 2, Kind.FORMED: 2, Kind.GROWN: 1}


@attrs.define
class Store:
    """The machines of a store, and what it held at each moment."""

    kind: Kind
    root: Path
    machines: list[Machine]
    history: dict[Moment, Contents] = attrs.Factory(dict)
    retired_drives: int = 0

    @property
    def backup(self) -> Path:
        """The newest backup of the secrets."""
        return self.root / "backup"

    @property
    def older_backup(self) -> Path:
        """The backup of the secrets from before the rotation."""
        return self.root / "older-backup"

    def snapshot(self, moment: Moment) -> Snapshot:
        return Snapshot(self.root / "snapshots" / moment.name)

    def is_healthy(self, status: ClusterStatus | None) -> bool:
        """Returns whether a status shows all machines, full redundancy, and no work that is left to do."""
        if status is None or not status.ready:
            return False
        drives = sum(len(machine.drives) for machine in self.machines) - self.retired_drives
        return (
            [node.is_up for node in status.nodes] == [True] * len(self.machines)
            and [drive.state for drive in status.drives] == ["active"] * drives
            and all(drive.is_complete for drive in status.drives)
            and status.tolerates.read_drives == _PARITY[self.kind]
            and _is_idle(status)
            and status.unreadable.objects == 0
        )

    def kill(self) -> None:
        for machine in self.machines:
            machine.kill()


def build_store(kind: Kind, root: Path, other_disk: Path) -> Store:
    """Returns a store that has lived through all moments, and whose nodes were then killed.

    `other_disk` is a directory on another file system than `root`.
    """
    store = Store(kind, root, _plan_machines(kind, root, other_disk))
    try:
        contents = grow(store) if kind is Kind.GROWN else form(store)
        _live(store, contents)
    finally:
        store.kill()
    return store


def _plan_machines(kind: Kind, root: Path, other_disk: Path) -> list[Machine]:
    def plan(name: str, disks: int, *options: str) -> Machine:
        paths = [root / name / f"disk{number}" for number in range(1, disks + 1)]
        return Machine(name, root / name / "system", paths, root / "logs", options=options)

    def plan_in_home(name: str) -> Machine:
        disks = [root / name / "home/store"]
        return Machine(name, root / name, disks, root / "logs", names_directories=True)

    match kind:
        case Kind.SINGLE:
            return [plan("m1", 1)]
        case Kind.MIRROR:
            # A node keeps a spare record only if its home and a drive are on other disks than its state directory.
            disks = [root / "disk1", other_disk / "disk2"]
            system = other_disk / "system"
            return [Machine("m1", system, disks, root / "logs", names_directories=True)]
        case Kind.SIX:
            return [plan("m1", 6, "--erasure=4+2")]
        case Kind.FORMED:
            return [plan(name, 2, "--erasure=4+2") for name in ("m1", "m2", "m3")]
        case Kind.GROWN:
            return [plan_in_home(name) for name in ("m1", "m2", "m3")]


def form(store: Store) -> Contents:
    """Starts all machines together, and fills the store."""
    if len(store.machines) > 1:
        _add_peer_options(store)
    for machine in store.machines:
        machine.start()
    wait_until_healthy(store)
    return fill(store.machines[0])


def grow(store: Store) -> Contents:
    """Follows "Turn a single node into a cluster", and changes the code to 2+1."""
    first, *others = store.machines
    first.start()
    wait_until_ready(first)
    contents = fill(first)
    first.stop()
    _add_peer_options(store)
    first.start()
    wait_until_ready(first)
    store.snapshot(Moment.GROWTH).take([first])
    store.history[Moment.GROWTH] = contents
    for machine in others:
        machine.start()
    for machine in others:
        wait_until_ready(machine)
    block_until(lambda: first.run("layout", "code", "2+1", "--yes").returncode == 0)
    wait_until_healthy(store)
    return change(first, contents)


def _live(store: Store, contents: Contents) -> None:
    first = store.machines[0]
    first.run("cluster", "backup", str(store.older_backup)).check_returncode()
    _save(store, Moment.ROTATION, contents)
    rotation = ("cluster", "rotate", "master-key", "authority", f"--backup={store.backup}", "--yes")
    rotated = first.run(*rotation)
    assert rotated.returncode == 0, rotated
    contents = change(first, contents)
    _save(store, Moment.MINUTE, contents)
    contents = change(first, contents)
    time.sleep(UNNOTICED_SECONDS + 2)  # the promise is about time, so no condition can replace this
    _save(store, Moment.SECONDS, contents)
    _save(store, Moment.PRESENT, change(first, contents))


def _save(store: Store, moment: Moment, contents: Contents) -> None:
    wait_until_healthy(store)
    store.snapshot(moment).take(store.machines)
    store.history[moment] = contents


def _add_peer_options(store: Store) -> None:
    secret = store.root / "secret"
    secret.touch(0o600)
    secret.write_text(secrets.token_hex(32))
    for machine in store.machines:
        machine.options += (f"--peer-listen={machine.peer_address}", f"--secret-file={secret}")
        machine.seeds = tuple(peer.peer_address for peer in store.machines)


def wait_until_ready(machine: Machine) -> None:
    def is_ready() -> bool:
        status = machine.ask_status()
        return status is not None and status.ready

    block_until(is_ready, describe=machine.log.read_text)


def wait_until_healthy(store: Store) -> None:
    for machine in store.machines:
        block_until(
            lambda machine=machine: store.is_healthy(machine.ask_status()),
            describe=lambda machine=machine: f"{machine.ask_status()}\n{machine.read_events()}",
        )


def _is_idle(status: ClusterStatus) -> bool:
    is_moving = status.moves is not None or status.code_change is not None
    return not is_moving and status.missing_shards == 0 and status.catching_up == 0
