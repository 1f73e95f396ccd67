"""Notices that the disk of a drive is not mounted, so that nothing is rebuilt in the directory below it (I40)."""

from collections.abc import Iterable, Sequence
from functools import partial
from pathlib import Path

from cluster.base.errors import ConfigError
from cluster.drive_lifecycle.mount_depths import (
    MountDepths,
    find_unmounted,
    measure_depths,
    select_depths,
)
from cluster.drive_lifecycle.slots import DriveSlots
from cluster.drives.drive import ANSWERING
from cluster.node.core import Core
from cluster.state.locations import only_directories


class DriveMounts:
    """The mounts of the drives that a node had at its start."""

    def __init__(self, core: Core, slots: DriveSlots) -> None:
        self._core = core
        self._slots = slots
        self._paths = only_directories(slot.path for slot in slots.plan.slots)
        self._measured_for: object = None  # the drives at the time of the last measurement
        self._depths: MountDepths = {}

    async def list_depths(self) -> MountDepths:
        """Returns the depths for the layout. A directory without a drive in service keeps its recorded one."""
        serving = await self._measure()
        recorded = select_depths(_read_recorded(self._core), self._paths)
        return recorded | select_depths(self._depths, serving)

    async def watch(self) -> None:
        """Shows in the status which mounts are missing, until cancelled."""
        while True:
            serving = await self._measure()
            absent = (path for path in self._paths if path not in serving)
            unmounted = find_unmounted(absent, _read_recorded(self._core), self._depths)
            self._core.local_warnings["mounts"] = _describe(unmounted) if unmounted else ""
            if self._measured_for is self._slots.by_id:
                await self._slots.wait_changed()

    async def _measure(self) -> Sequence[Path]:
        """Measures the directories if the drives have changed, and returns those of the drives in service."""
        drives = self._slots.by_id
        if drives is not self._measured_for:
            self._depths = await self._core.runtime.offload(partial(measure_depths, self._paths))
            self._measured_for = drives
        return only_directories(drive.root for drive in drives.values() if drive.state in ANSWERING)


async def require_mounted(core: Core, directory: Path) -> None:
    """Raises ConfigError if a directory lacks the mount that it had when it last held a drive in service."""
    depths = await core.runtime.offload(partial(measure_depths, [directory]))
    if find_unmounted([directory], _read_recorded(core), depths):
        raise ConfigError(_describe([directory]))


def _read_recorded(core: Core) -> MountDepths:
    return next((dict(entry.mounts) for entry in core.layout.nodes if entry.node == core.me), {})


def _describe(paths: Iterable[Path]) -> str:
    return (
        f"the mount of {', '.join(map(str, paths))} is missing, so nothing is rebuilt there. Mount the disk, or an "
        "empty one. To use the directory as it is, run `storectl drive replace` with --force"
    )
