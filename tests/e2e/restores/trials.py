"""The steps of the scripts in events.py.

Steps name machines and disks by shell patterns, and mean all by default. `2` is the second data disk of each machine,
and `m1/2` that of the first.
"""

import contextlib
import os
import shutil
import time
from concurrent.futures import ThreadPoolExecutor
from fnmatch import fnmatch
from pathlib import Path

import attrs

from cli.client import send_request
from cluster.admin.api.rotation import GetSecretsStatus
from cluster.engine.index.sqlite import INDEX_FILE
from tests.e2e.restores import contents, stores
from tests.e2e.restores.contents import BUCKET, Contents
from tests.e2e.restores.machines import ROOT_KEYS, Machine
from tests.e2e.restores.snapshots import erase
from tests.e2e.restores.stores import Store
from tests.e2e.restores.volumes import Volume, run
from tests.e2e.restores.witness import Witness
from tests.support.disks.index_pages import leaf_with_keys
from tests.support.e2e.client import Client
from tests.support.restores.cells import Kind
from tests.support.waiting import block_until, eventually

_ENCRYPTION = (
    b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256"
    b"</SSEAlgorithm></ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
)


@attrs.frozen
class Shape:
    """A kind of store. With `names_directories`, the first data disk of each machine has its state directory."""

    kind: Kind
    machines: int
    disks: int
    options: tuple[str, ...] = ()
    names_directories: bool = False


SHAPES = {
    "single": Shape(Kind.SINGLE, 1, 1),
    "solo": Shape(Kind.SINGLE, 1, 1, names_directories=True),
    "mirror": Shape(Kind.MIRROR, 1, 2),
    "pair": Shape(Kind.MIRROR, 1, 2, names_directories=True),
    "six": Shape(Kind.SIX, 1, 6, ("--erasure=4+2",)),
    "formed": Shape(Kind.FORMED, 3, 2, ("--erasure=4+2",)),
    "nine": Shape(Kind.FORMED, 3, 3, ("--erasure=4+2",)),
    "grown": Shape(Kind.GROWN, 3, 1, names_directories=True),
}


class Trial:
    """A store whose system disks and data disks are volumes, and a witness of its answers."""

    def __init__(self, shape: str, root: Path) -> None:
        self._shape = SHAPES[shape]
        self._root = root
        self._store = Store(self._shape.kind, root, [])
        self._machines = self._store.machines
        self._systems: list[Volume] = []
        self._disks: dict[str, Volume] = {}
        self._spares: dict[str, Volume] = {}  # by the names of the disks that they can replace
        self._contents = Contents({}, {})
        self._witness = Witness(self._store, self._contents, None)
        self._drives: set[str] = set()
        self._retired = ""
        self._background = ThreadPoolExecutor()
        for _ in range(self._shape.machines):
            self._add_machine()
        self._first = self._machines[0]

    def play(self, script: str) -> None:
        """Takes the steps of a script, and then checks the store."""
        steps = script.split("; ")
        for step in steps if steps[-1] == "refuses" else [*steps, "start"]:
            name, *arguments = step.split()
            try:
                getattr(self, name)(*arguments)
                assert not self._witness.wrong, "\n".join(sorted(self._witness.wrong))
            except Exception as error:
                error.add_note(f"At the step `{step}`. The logs are in {self._first.logs}.")
                raise

    def close(self) -> None:
        self._store.kill()
        self._background.shutdown()
        for volume in self._systems:
            run("umount", "--recursive", "--lazy", volume.path)
        for volume in (*self._systems, *self._disks.values(), *self._spares.values()):
            volume.image.unlink()

    # -- the store

    def form(self) -> None:
        self._expect(stores.form(self._store))
        self._drives = self._list_drives()

    def grow(self) -> None:
        self._expect(stores.grow(self._store))
        self._drives = self._list_drives()

    def join(self) -> None:
        """Adds a machine, and waits until the others know its drives."""
        machine = self._add_machine()
        machine.options = tuple(
            option.replace(self._first.peer_address, machine.peer_address)
            for option in self._first.options
        )
        machine.seeds = self._first.seeds
        machine.start()
        count = len(self._drives) + len(machine.drives)
        block_until(lambda: len(self._list_drives()) == count, describe=machine.log.read_text)
        self._drives = self._list_drives()

    def change(self) -> None:
        self._expect(contents.change(self._first, self._contents))

    def load(self, step: str) -> None:
        """Takes another step while clients write."""
        with self._witness.watching(writers=4):
            time.sleep(1.5)
            getattr(self, step)()

    def stall_uploads(self) -> None:
        """Begins 200 encrypted uploads on a node with the buffers for 256 MiB, and aborts them."""
        self.backup()
        self.stop()
        self._first.start(STORECTL_MEMORY_BUFFER_MIB="32")
        stores.wait_until_ready(self._first)
        with contextlib.ExitStack() as stack:
            clients = [Client(self._first.endpoint, *ROOT_KEYS) for _ in range(200)]
            assert clients[0].ask("PUT", BUCKET, _ENCRYPTION, "encryption=")[0] == 200
            for client in clients:
                stack.callback(client.close)
                client.begin("PUT", f"{BUCKET}/stalled", bytes(2 << 20), 60_000)
            self._witness.try_everything()
        self.change()

    # -- machines

    def start(self) -> None:
        """Starts the nodes that are down. The store must return to health with its drives, and answer correctly."""
        with self._witness.watching():
            self._launch()
            stores.wait_until_healthy(self._store)
        assert self._list_drives() == self._drives, "a drive was replaced"
        self._witness.check_everything()

    def boot(self) -> None:
        """Starts the nodes, and returns while they open their drives."""
        self._launch()
        logs = [drive / f"{INDEX_FILE}-wal" for drive in self._first.drives]
        before = list(map(_find_change_time, logs))
        block_until(lambda: list(map(_find_change_time, logs)) != before)

    def look(self, seconds: str = "1", machines: str = "*") -> None:
        """Starts nodes that need not serve, and gives them some time to do harm. Returns with them running."""
        with self._witness.watching():
            for machine in self._launch(machines):
                block_until(machine.has_spoken, describe=machine.log.read_text)
            time.sleep(float(seconds))
        self._witness.try_everything()

    def refuses(self) -> None:
        self.look()
        assert self._witness.try_everything() == 0, "a request was answered"

    def stop(self, machines: str = "*") -> None:
        for machine in self._choose_machines(machines):
            if machine.ask_status() is None:
                machine.kill()
            else:
                machine.stop()

    def kill(self, machines: str = "*") -> None:
        for machine in self._choose_machines(machines):
            machine.kill()

    def cut(self) -> None:
        """Cuts the power of all machines at one instant."""
        for machine in self._machines:
            if not machine.has_exited:
                machine.pause()
        volumes = [*self._systems, *self._disks.values()]
        for volume in volumes:
            volume.cut_power()
        self.kill()
        for volume in reversed(volumes):
            volume.unmount()
        for volume in volumes:
            volume.mount()

    def forget(self) -> None:
        """Erases the spare record."""
        erase(self._first.home)

    def twin(self) -> None:
        """Lets a second node reach the first disk through FUSE for a while."""
        view = self._first.system / "view"
        view.mkdir()
        run("bindfs", self._first.disks[0], view)
        twin = Machine(
            "twin", self._root / "twin", [view], self._first.logs, names_directories=True
        )
        self._machines.append(twin)
        self.look()
        self.load("stop")
        self._machines.remove(twin)
        run("umount", view)

    # -- disks

    def unmount(self, disks: str = "*") -> None:
        for name in self._choose_disks(disks):
            self._disks[name].unmount()

    def mount(self, disks: str = "*") -> None:
        for name in self._choose_disks(disks):
            self._disks[name].mount()

    def clone(self, disks: str) -> None:
        """Copies the blocks of disks to spare ones."""
        self.unmount(disks)
        for name in self._choose_disks(disks):
            disk = self._disks[name]
            self._spares[name] = Volume(disk.path, self._root, disk)
        self.mount(disks)

    def copy(self, *command: str) -> None:
        """Copies the files of all disks to spare ones."""
        for name, disk in self._disks.items():
            if name not in self._spares:
                self._spares[name] = Volume(disk.path, self._root)
            self._copy_files(disk.path, self._spares[name], *command)

    def swap(self, disks: str = "*") -> None:
        """Exchanges disks with their spares."""
        self.unmount(disks)
        for name in self._choose_disks(disks):
            self._disks[name], self._spares[name] = self._spares[name], self._disks[name]
        self.mount(disks)

    def cover(self, disks: str) -> None:
        """Copies the files below the mount points to the disks, which then hide them."""
        for name in self._choose_disks(disks):
            self._copy_files(self._disks[name].path, self._disks[name], "cp", "-a")
        self.mount(disks)

    def chown(self) -> None:
        run("chown", "-R", "0:0", self._first.system)

    def fill_up(self) -> None:
        for volume in (*self._systems, *self._disks.values()):
            with contextlib.suppress(OSError), (volume.path / "filler").open("wb", 0) as filler:
                size = shutil.disk_usage(volume.path).free
                os.posix_fallocate(filler.fileno(), 0, size)

    def empty(self) -> None:
        for volume in (*self._systems, *self._disks.values()):
            (volume.path / "filler").unlink()

    def save(self, disks: str = "*", state: str = "") -> None:
        """Backs up the files of disks, and of the state directory if that is named, while the node may be running."""
        paths = [self._disks[name].path for name in self._choose_disks(disks)]
        for path in [*paths, self._first.state] if state else paths:
            run("rsync", "-a", "--mkpath", f"{path}/", self._locate_saved(path))

    def restore_files(self, late: str = "") -> None:
        """Replaces all files with the saved ones, except for the files below directories with the name `late`."""
        for path in (*self._first.disks, self._first.state):
            if (saved := self._locate_saved(path)).exists():
                run("find", path, "-mindepth", "1", "-delete")
                excluded = [f"--exclude={late}/*/*"] if late else []
                run("rsync", "-a", *excluded, f"{saved}/", path)

    def restore_rest(self) -> None:
        for path in self._first.disks:
            shards = ("--include=*/", "--include=shards/**", "--exclude=*")
            run("rsync", "-a", *shards, f"{self._locate_saved(path)}/", path)

    def drop_write(self) -> None:
        """Replaces some objects, and then undoes that on one page of the first drive's index."""
        drive = self._first.drives[0]
        pages = []
        for _ in range(2):
            self.start()
            objects = contents.write(self._first, *"abcdefgh", sizes=contents.SIZES[-1:])
            self._expect(attrs.evolve(self._contents, objects=self._contents.objects | objects))
            self.stop()
            pages.append(leaf_with_keys(drive, "c-300000", 0))
        old, new = pages
        assert old.offset == new.offset
        with (drive / INDEX_FILE).open("r+b") as file:
            os.pwrite(file.fileno(), old.content, old.offset)

    # -- the operator

    def backup(self) -> None:
        self._run("cluster", "backup", str(self._store.backup))

    def restore(self) -> None:
        self._run("cluster", "restore", str(self._store.backup))

    def recover(self) -> None:
        """Forces a recovery, and changes the small objects, which are all that half a mirror accepts."""
        self._launch()
        eventually(lambda: self._run("cluster", "recover", "--old-members-stopped"), 30)
        self._expect(contents.change(self._first, self._contents, contents.SIZES[:1]))

    def serve_reads(self) -> None:
        self._run("cluster", "serve-reads")
        assert self._witness.try_everything() > len(self._contents.objects)

    def reinstall(self) -> None:
        """Starts the first node as the status of the others advises for new disks."""
        others = self._drives - {self._find_drive(self._first.drives[0], self._machines[1])}
        self._first.start(STORECTL_NODE_REPLACE_VOLUMES="mounted")
        stores.wait_until_healthy(self._store)
        self._drives = self._list_drives()
        assert others < self._drives

    def retire(self) -> None:
        """Retires the last drive of the first node, which goes on naming its directory."""
        self._retired = self._find_drive(self._first.drives[-1], self._first)
        self._run("drive", "retire", self._retired, "--yes", "--force")
        self._drives.remove(self._retired)
        self._store.retired_drives += 1
        stores.wait_until_healthy(self._store)

    def stays_retired(self) -> None:
        assert f"{self._retired[:8]} joined" not in self._first.read_events()

    def cannot_retire(self) -> None:
        drive = self._find_drive(self._first.drives[0], self._first)
        assert self._first.run("drive", "retire", drive, "--yes").returncode

    def rotate(self, until: str = "") -> None:
        """Starts or continues a rotation. Returns when it has begun, has passed the step `until`, or is "done"."""
        first = self._first
        backup = f"--backup={self._root}/backup-{until}"
        if until == "done":
            ended = first.run("cluster", "rotate", backup, "--yes")  # it may have ended by itself
            assert send_request(first.state, GetSecretsStatus()).rotation is None, ended
            return
        names = ("master-key", "authority") if first.seeds else ("master-key",)
        self._background.submit(first.run, "cluster", "rotate", *names, backup, "--yes")
        block_until(lambda: f"RotationAdvanced step={until}" in first.log.read_text())

    # -- helpers

    def _add_machine(self) -> Machine:
        shape = self._shape
        name = f"m{len(self._machines) + 1}"
        system = self._root / name
        paths = [system / f"mnt/{number}" for number in range(1, shape.disks + 1)]
        machine = Machine(
            name, system, paths, self._root / "logs", shape.names_directories, shape.options
        )
        self._machines.append(machine)
        self._systems.append(Volume(system, self._root))
        self._systems[-1].mount()
        self._disks |= {f"{name}/{path.name}": Volume(path, self._root) for path in paths}
        self.mount(f"{name}/*")
        return machine

    def _choose_machines(self, pattern: str) -> list[Machine]:
        return [machine for machine in self._machines if fnmatch(machine.name, pattern)]

    def _choose_disks(self, pattern: str) -> list[str]:
        whole = pattern if "/" in pattern else f"*/{pattern}"
        return [name for name in self._disks if fnmatch(name, whole)]

    def _launch(self, pattern: str = "*") -> list[Machine]:
        machines = [machine for machine in self._choose_machines(pattern) if machine.has_exited]
        for machine in machines:
            machine.start()
        return machines

    def _expect(self, newest: Contents) -> None:
        self._contents = newest
        self._witness.expect(newest)

    def _list_drives(self) -> set[str]:
        return {drive.drive for drive in self._first.ask_status().drives}

    def _find_drive(self, path: Path, asked: Machine) -> str:
        drives = [one for one in asked.ask_status().drives if one.node_name == self._first.name]
        return next((one for one in drives if one.path == str(path)), drives[0]).drive

    def _locate_saved(self, path: Path) -> Path:
        return self._root / "saved" / path.relative_to(self._root)

    def _copy_files(self, source: Path, target: Volume, *command: str) -> None:
        staging = self._root / "staging"
        run("mount", "--mkdir", "-o", "loop", target.image, staging)
        try:
            run(*command, f"{source}/.", staging)
        finally:
            run("umount", staging)

    def _run(self, *arguments: str) -> None:
        ended = self._first.run(*arguments)
        assert ended.returncode == 0, ended


def _find_change_time(path: Path) -> int | None:
    with contextlib.suppress(FileNotFoundError):
        return path.stat().st_ctime_ns
    return None
