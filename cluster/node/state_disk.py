"""Finds the drives that share a disk with the node's state directory, and keeps the spare record (ADR 11).

The spare record is a copy of the node record in the user's home directory. If the disk of the state directory is lost
together with the drives that the start command names, it leads the next start to the node's other drives.
"""

import os
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import ConfigError
from cluster.base.presence import is_dir, is_visible
from cluster.drive_lifecycle.absent_disks import note_mount
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drive_lifecycle.spare_record import SpareRecord
from cluster.drives.statuses import ask_statuses
from cluster.engine.local.drive import LocalDrive
from cluster.engine.local.file_system.directory_calls import call_for_directories
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import COPIES
from cluster.node.core import Core
from cluster.node.drives import NodeDrives
from cluster.node.state_scrub import StateScrub
from cluster.standing.rule import Testimony
from cluster.state.directory import (
    DEFAULT_DRIVE,
    DEFAULT_STATE,
    NODE_FILE,
    NodeRecord,
    StateDirectory,
)
from cluster.state.durable_files import find_nearest_existing
from cluster.state.locations import DriveLocation, only_directories

_UNKNOWN_DISK = 0
_POLL_SECONDS = 10.0  # for peers that were down, and after a failure to write


class StateDisk:
    """The disk of a node's state directory. The constructor blocks, and `follow` must be running.

    Attributes:
        sharers: The directories on this disk that hold a drive, or did so when they were last seen.
        spare_problem: Why the spare record is missing or outdated, or an empty string.
    """

    def __init__(
        self,
        state: StateDirectory,
        spare: SpareRecord,
        slots: DriveSlots,
        core: Core,
        scrub: StateScrub,
    ) -> None:
        self.state = state
        self._spare = spare
        self._slots = slots
        self._core = core
        self.scrub = scrub
        self._disk = _find_disk(state.path)
        self.sharers: set[DriveLocation] = set()
        if state.path.name == DEFAULT_STATE and self._holds(state.path.parent):
            self.sharers = set(spare.named) & {state.path.with_name(DEFAULT_DRIVE)}
        home = find_nearest_existing(spare.path)
        self._can_keep_spare = is_dir(home) and os.access(home, os.W_OK) and not self._holds(home)
        # No start command outlives the system disk.
        self.is_system_disk = self._holds(Path("/"))
        self._needs_spare = False
        self.spare_problem = ""
        # What `_keep_spare` has last stored.
        self._kept: tuple[NodeRecord, Testimony, bool] | None = None
        self._record: NodeRecord | None = None
        self._record_version: tuple[int, int, int] | None = None
        self._lock = trio.Lock()
        first = spare.named[0]
        if isinstance(first, Path) and first in slots.find_open_roots():
            with suppress(OSError):  # a service or a container may have no home directory
                note_mount(spare, first)

    @property
    def is_only_trace(self) -> bool:
        """Whether the start command would find no sign of the store after the loss of this disk."""
        if self._can_keep_spare or self.is_system_disk:
            return False
        return self.sharers.issuperset(self._spare.named)

    def describe_fault(self) -> str:
        """Returns what cannot be written or repaired in the state directory, or an empty string."""
        if problem := self._slots.state_problem:
            return f"the state directory {self.state.path} cannot be written ({problem})"
        if self.scrub.unrepaired:
            first = self.scrub.unrepaired[0]
            return f"{first.path} cannot be repaired ({first.error}; {first.obstacle})"
        return ""

    async def holds(self, directory: Path) -> bool:
        """Returns whether a directory is known to be on this disk."""
        return await self._core.runtime.offload(partial(self._holds, directory))

    async def follow(self, node_drives: NodeDrives) -> None:
        """Calls `refresh` whenever the drives or the layout have changed, and after activity. Runs until cancelled."""
        await self._find_sharers()
        watch = ActivityWatch(self._core.activity)
        while True:
            drives = self._slots.by_id
            layout = self._core.layout
            await self.refresh()
            if not self.spare_problem:
                await watch.rest()  # it ends at once if the drives or the layout have changed
            if self._slots.by_id is drives and self._core.layout is layout:
                with trio.move_on_after(_POLL_SECONDS):
                    await node_drives.wait_changed()

    async def _find_sharers(self) -> None:
        """Finds all `sharers`. A drive that is not open cannot report its disk, so its directory is examined."""
        self._mark_drives()
        closed = set(self._slots.plan.directories).difference(self._slots.find_open_roots())
        search = partial(call_for_directories, self._holds_drive, only_directories(closed))
        is_on_disk = await self._core.runtime.offload(search)
        self.sharers.update(path for path, is_here in is_on_disk.items() if is_here)

    async def refresh(self) -> None:
        """Makes the drives on this disk say so in their status, and updates the spare record."""
        self._mark_drives()
        async with self._lock:
            has_named_drive = bool(self.sharers.intersection(self._spare.named))
            if self._can_keep_spare and has_named_drive and not self._needs_spare:
                self._needs_spare = await self._has_other_disks()
            await self._slots.follow(self._core.layout)
            fates = Testimony(fates=self._slots.witnesses.ledger.fates)
            try:
                await self._core.runtime.offload(partial(self._keep_spare, fates))
            except OSError as error:
                self.spare_problem = f"{self._spare.path} cannot be written ({error.strerror})"
            else:
                self.spare_problem = ""

    def _mark_drives(self) -> None:
        """Updates `sharers` from the open drives, and puts the state directory into the status of each sharer."""
        for drive in self._slots.drives:
            if isinstance(drive, LocalDrive) and drive.disk:
                self.sharers.discard(drive.root)
                if drive.disk == self._disk:
                    self.sharers.add(drive.root)
            drive.state_directory = str(self.state.path) if drive.root in self.sharers else ""

    async def _has_other_disks(self) -> bool:
        """Returns whether any drive of the cluster is known to be on another disk. Peers are asked only if needed."""
        disks = {drive.disk for drive in self._slots.drives if isinstance(drive, LocalDrive)}
        if disks <= {_UNKNOWN_DISK, self._disk} and len(self._core.layout.nodes) > 1:
            core = self._core
            drives = [core.layout_drives.drive(ref) for ref in core.rebalancer.known_drives()]
            disks |= {status.usage.disk for status in await ask_statuses(drives) if status.usage}
        return bool(disks - {_UNKNOWN_DISK, self._disk})

    def _keep_spare(self, fates: Testimony) -> None:
        """Updates the spare record if its content has changed, or the need for it. Blocking. Raises OSError."""
        # If the state directory has failed, the copy must stay as it is.
        with suppress(ConfigError):
            record = self._read_record()
            # Until a start has finished, a copy of a node has the record of its original.
            is_own = record is not None and record.directory == self.state.locate()
            if record is not None and is_own and (record, fates, self._needs_spare) != self._kept:
                self._spare.keep(record, fates, is_needed=self._needs_spare)
                self._kept = record, fates, self._needs_spare

    def _read_record(self) -> NodeRecord | None:
        """Reads the record only if its file has changed, so that the disk can sleep. Raises ConfigError."""
        version = None
        with suppress(OSError):
            status = (self.state.path / NODE_FILE).stat()
            version = status.st_ino, status.st_ctime_ns, status.st_size
        if version is None or version != self._record_version:
            self._record = self.state.read_record()
            self._record_version = version
        return self._record

    def _holds(self, directory: Path) -> bool:
        disk = _find_disk(directory)
        return disk != _UNKNOWN_DISK and disk == self._disk

    def _holds_drive(self, directory: Path) -> bool:
        """Returns whether a directory has a formatted drive, and is on this disk. Blocking."""
        # An empty mount point is on another disk than its drive.
        return is_visible(directory / COPIES[0]) and self._holds(directory)


def _find_disk(path: Path) -> int:
    """Returns the id of the disk that holds a path, or _UNKNOWN_DISK."""
    with suppress(OSError):
        return FileOps().disk_id(path)
    return _UNKNOWN_DISK
