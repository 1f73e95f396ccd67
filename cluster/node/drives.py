"""Adds drives to a running node, and removes those that have lost their position in the layout."""

import math
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.presence import exists, is_mount
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.drive_list import check_new_directory
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.node.preparation import write_node_record
from cluster.state.directory import NODE_FILE, StateDirectory, find_volume
from cluster.state.durable_files import is_disk_error
from cluster.state.key_shares import remove_shares
from cluster.state.late_writes import write_eventually
from cluster.state.locations import only_directories
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import placed_drives

_REMOVAL_RETRY_SECONDS = 10.0


class NodeDrives:
    """Changes the drives of one node. `follow_layout` must be running."""

    def __init__(
        self, slots: DriveSlots, state: StateDirectory, agreement: LayoutAgreement, runtime: Runtime
    ) -> None:
        self._slots = slots
        self._state = state
        self._agreement = agreement
        self._runtime = runtime
        self._record_lock = trio.Lock()

    def locate(self, named: Path) -> Path:
        """Returns the directory of the drive if `named` is a DIR of `node start DIR...`, and otherwise `named`."""
        plan = self._slots.plan
        if any(slot.path == named for slot in plan.slots):
            return named
        configured = only_directories(plan.directories)
        return {find_volume(path): path for path in configured}.get(named, named)

    async def check_directory(self, path: Path, replacing: DriveId | None = None) -> bool:
        """Raises ConfigError unless the directory can become a drive of this node.

        Returns True if it holds the faulty drive `replacing`, and False if it is empty.
        """
        if path == self._state.path or path in self._state.path.parents:
            raise ConfigError(
                f"{path} holds the state directory of this node: choose another directory"
            )
        reusable = [replacing] if replacing and self._slots.is_reusable(replacing) else []
        check = partial(check_new_directory, self._slots.plan, path, reusable)
        return await self._runtime.offload(check) is not None

    async def check_mount(self, path: Path) -> None:
        """Raises ConfigError if all other drives are mount points but this one is not, as its disk may be missing."""
        volume = find_volume(path)
        drives = only_directories(slot.path for slot in self._slots.plan.slots)
        volumes = {volume, *map(find_volume, drives)}

        def leads_to_mount(directory: Path) -> bool | None:
            with suppress(OSError):
                return is_mount(directory.resolve())
            return None

        def looks_unmounted() -> bool:
            answers = call_for_directories(leads_to_mount, volumes)
            mounts = {other: answer for other, answer in answers.items() if answer is not None}
            is_plain_directory = (
                mounts.pop(volume, None) is False
            )  # None if its disk fails or hangs
            return is_plain_directory and bool(mounts) and all(mounts.values())

        if await self._runtime.offload(looks_unmounted):
            raise ConfigError(
                f"{volume} is not a mount point, unlike the other drives of this node: mount the new disk there first, "
                "or pass --force to use the directory as it is"
            )

    async def check_index_disks(self, path: Path) -> None:
        """Raises ConfigError if a new drive would be on a disk with external indexes, which the planner cannot know."""
        indexes = (
            drive.directory.external_index
            for drive in self._slots.drives
            if isinstance(drive, LocalDrive)
        )
        disks = {index.disk for index in indexes if index is not None}
        find_disk = partial(self._slots.files.disk_id, find_volume(path))
        if disks and await self._runtime.offload(find_disk) in disks:
            raise ConfigError(
                f"{path} is on a disk with the indexes of other drives, so they would all fail together: choose "
                "another disk, or pass --force"
            )

    async def measure(self, path: Path) -> int:
        """Returns the size in bytes of the file system on which the directory exists or will be created."""

        def measure() -> int:
            there = path if exists(path) else find_volume(path)
            return FileOps().free_bytes(there)[0]

        return await self._runtime.offload(measure)

    async def add(self, path: Path, replacing: DriveId | None = None) -> DriveId:
        """Formats a directory as a new drive, opens it, and returns its id. Raises ConfigError.

        The directory must be empty, or hold the faulty drive `replacing`, whose shard files are then kept.
        """
        is_reused = await self.check_directory(path, replacing)
        drive_id = DriveId(self._runtime.rng.randbytes(16))
        await self.write_record(adding=path)
        await self._slots.add(path, drive_id, replacing if is_reused else None)
        await self.write_record()
        drive = self._slots.by_id[drive_id]
        if not isinstance(drive, LocalDrive):
            raise ConfigError(
                f"{path} was formatted, but could not be opened: {(await drive.status()).reason}"
            )
        await self._agreement.refresh_copies()  # the drive can now be given a position
        return drive_id

    async def remove(self, drive: DriveId) -> None:
        """Closes a drive permanently, and removes nothing from it but its share of the master key.

        That share would keep its threshold when the code becomes wider. Raises ConfigError.
        """
        leaving = self._slots.by_id.get(drive)
        roots = only_directories([leaving.root] if isinstance(leaving, LocalDrive) else [])
        await remove_shares(roots)  # before the operator is told that the drive has left
        await self._slots.remove(drive)
        await remove_shares(roots)  # a renewal may have run meanwhile
        await self.write_record()

    async def wait_changed(self) -> None:
        """Waits until the layout changes, or a drive of this node enters or leaves service."""
        slots = self._slots
        agreement = self._agreement
        drives = slots.by_id
        layout = agreement.current

        async def watch(source: DriveSlots | LayoutAgreement) -> None:
            """Ends the whole wait when `source` changes, or at once if something has changed before this task ran."""
            if slots.by_id is drives and agreement.current is layout:
                await source.wait_changed()
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, slots)
            nursery.start_soon(watch, agreement)

    async def write_record(
        self, adding: Path | None = None, *, bootstrap: int = 0, is_key_unused: bool = False
    ) -> None:
        """Stores the paths of the drives in the state directory. See `write_node_record`."""
        async with self._record_lock:  # an addition and a removal may overlap
            write = partial(write_node_record, self._slots.plan, self._state, bootstrap)
            await self._runtime.offload(partial(write, adding=adding, is_key_unused=is_key_unused))

    async def follow_layout(self) -> None:
        """Ends the drives that were given up, and removes retiring ones once they hold nothing. Runs until cancelled.

        If the disk of the state directory is full or fails, it repeats the write of the node record until that works.
        """
        while True:
            drives = self._slots.by_id
            layout = self._agreement.current
            await self._slots.follow(layout)
            try:
                await self._remove_empty_drives()
            except OSError as error:
                if not is_disk_error(error):
                    raise
                path = self._state.path / NODE_FILE
                await write_eventually(path, self._finish_removals, self._runtime.emit)
            if self._slots.by_id is drives and self._agreement.current is layout:
                with trio.move_on_after(_REMOVAL_RETRY_SECONDS if self._find_empty() else math.inf):
                    await self.wait_changed()

    async def _finish_removals(self) -> None:
        await self._remove_empty_drives()
        await self.write_record()

    def _find_empty(self) -> set[DriveId]:
        """Returns this node's retiring drives that hold nothing any more."""
        layout = self._agreement.current
        leaving = {entry.drive for entry in layout.drives if entry.state == "retiring"}
        return (leaving - placed_drives(layout)).intersection(self._slots.by_id)

    async def _remove_empty_drives(self) -> None:
        """Removes the empty drives, or leaves them retiring while no other drive can record that.

        The next start would undo such a removal, and the drive would be filled as a new one.
        """
        for drive in self._find_empty():
            if self._slots.find_open_roots(without=drive):
                with suppress(ConfigError):
                    await self.remove(drive)
