"""Takes directories into a running node as drives, and lets drives go that have lost their place."""

from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.base.errors import ConfigError
from cluster.base.ids import DriveId
from cluster.base.runtime import Runtime
from cluster.drives.local.directory_calls import call_for_directories
from cluster.drives.local.drive import LocalDrive
from cluster.drives.local.file_ops import FileOps
from cluster.drives.slots.drive_list import check_new_directory
from cluster.drives.slots.slots import DriveSlots
from cluster.node.preparation import write_node_record
from cluster.state.directory import StateDirectory
from cluster.topology.agreement import LayoutAgreement
from cluster.topology.changes.positions import placed_drives
from cluster.topology.changes.unused_sets import freed_drives


class NodeDrives:
    """Changes the drives of one node. `follow_layout` must be running."""

    def __init__(
        self, slots: DriveSlots, state: StateDirectory, agreement: LayoutAgreement, runtime: Runtime
    ) -> None:
        self._slots, self._state = slots, state
        self._agreement, self._runtime = agreement, runtime
        self._record_lock = trio.Lock()
        self._followed = agreement.current

    async def check_directory(self, path: Path, replacing: DriveId | None = None) -> bool:
        """Raises ConfigError unless the directory can become a drive of this node.

        Returns whether it holds the faulty drive `replacing`; otherwise it is empty.
        """
        if path == self._state.path or path in self._state.path.parents:
            raise ConfigError(
                f"{path} holds the state directory of this node: name another directory"
            )
        check = partial(
            check_new_directory, self._slots.plan, path, self._slots.find_reusable(replacing)
        )
        return await self._runtime.offload(check) is not None

    async def check_mount(self, path: Path) -> None:
        """Raises ConfigError where the directory is no mount point, unlike all other drives: its disk may be missing."""
        others = [slot.path for slot in self._slots.plan.slots if slot.path != path]

        def is_odd() -> bool:
            mounts = call_for_directories(Path.is_mount, [path, *others])
            return mounts.pop(path, None) is False and bool(mounts) and all(mounts.values())

        if await self._runtime.offload(is_odd):
            raise ConfigError(
                f"{path} is no mount point, and the other drives of this node are: mount the new disk there first, or "
                "--force to take the directory as it is"
            )

    async def measure(self, path: Path) -> int:
        """The bytes of the file system on which the directory is, or will be made."""

        def measure() -> int:
            there = path if path.exists() else path.parent
            return FileOps().free_bytes(there)[0]

        return await self._runtime.offload(measure)

    async def add(self, path: Path, replacing: DriveId | None = None) -> DriveId:
        """Format a directory as a drive without a place, and open it. Raises ConfigError."""
        is_reused = await self.check_directory(path, replacing)
        drive_id = DriveId(self._runtime.rng.randbytes(16))
        await self._record(adding=path)
        await self._slots.add(path, drive_id, replacing if is_reused else None)
        await self._record()
        drive = self._slots.by_id[drive_id]
        if not isinstance(drive, LocalDrive):
            raise ConfigError(
                f"{path} was formatted, and is not open: {(await drive.status()).reason}"
            )
        await self._agreement.refresh_copies()  # it can be given a place now
        return drive_id

    async def remove(self, drive: DriveId) -> None:
        """Close a drive, and never open it again. Its directory stays as it is. Raises ConfigError."""
        await self._slots.remove(drive)
        await self._record()

    async def _record(self, adding: Path | None = None) -> None:
        async with self._record_lock:  # one drive may leave while another comes
            plan = self._slots.plan
            await self._runtime.offload(
                partial(write_node_record, plan, self._state, adding=adding)
            )

    async def follow_layout(self) -> None:
        """Let drives go when the layout has no use for them any more. Runs until cancelled.

        They hold old rows, which would bring deleted data back if they got a place again. The drives of a set that was
        removed hold nothing, and stay as free drives.
        """
        while True:
            layout = self._agreement.current
            left = placed_drives(self._followed) - placed_drives(layout)
            for drive in (left - freed_drives(self._followed, layout)).intersection(
                self._slots.by_id
            ):
                with suppress(
                    ConfigError
                ):  # no drive could store that: this one stays, without a place
                    await self.remove(drive)
            self._followed = layout
            if self._agreement.current is layout:
                await self._agreement.wait_changed()
