"""Replaces the drives in whose place a node has found empty volumes at its start, if it was asked to (ADR 112).

It does what `storectl drive replace` does, but only at a path at which the node is recorded to have had a drive, and
only while the other drives can serve everything without the old one.
"""

from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.admin.replacement import plan_replacement, start_replacement
from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.drive_list import is_empty_volume
from cluster.drive_lifecycle.mount_depths import (
    describe_unmounted,
    find_unrecorded,
    measure_depths,
)
from cluster.drive_lifecycle.start_plan import inspect_directories
from cluster.drives.drive import ANSWERING, DriveState
from cluster.node.running import Node
from cluster.topology.changes.drive_list import is_retiring, set_drive_state
from cluster.topology.changes.positions import find_positions

_CHECK_SECONDS = 5.0


class VolumeReplaced(msgspec.Struct, frozen=True):
    """Event: the empty volume in the place of a drive has become a new drive, which is being filled."""

    path: str
    former: DriveId


class NewVolumes:
    """The drives that were missing at a node's start, and in whose places it may fill empty volumes."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._setting = "never" if node.member is None else node.member.replace_volumes
        self._missing = {} if self._setting == "never" else _find_missing(node)
        # Whether no object needs the missing drives. That stays true, because they receive no shards.
        self._can_lose_missing = False

    async def run(self) -> None:
        """Runs until no drive is missing any more. While background work is paused, it begins no replacement."""
        core = self._node.core
        watch = ActivityWatch(core.activity)
        while self._missing:
            if not core.background.switch.is_paused:
                await self._step()
            await watch.rest()
            await trio.sleep(_CHECK_SECONDS)

    async def _step(self) -> None:
        """Replaces each missing drive whose directory is a new volume, or shows in the status why it does not."""
        node = self._node
        for old, path in list(self._missing.items()):
            drive = node.slots.by_id.get(old)
            problem = ""
            if drive is None or drive.state in ANSWERING or is_retiring(node.layout, old):
                del self._missing[old]
            elif not node.describe_absence():
                try:
                    await self._replace(old, path)
                except ClusterError as error:
                    problem = f"{path} is not filled yet: {error}"
            node.core.local_warnings[str(path)] = problem

    async def _replace(self, old: DriveId, path: Path) -> None:
        """Replaces a drive if its directory is a new volume. Raises ClusterError."""
        node = self._node
        if _was_interrupted(node, old, path):
            await _retire(node, old)
        elif not await node.core.runtime.offload(partial(_is_empty, path)):
            return
        else:
            await _check_volume(node, old, path, checks_mount=self._setting == "mounted")
            await self._require_unneeded(old)
            await _fill(node, old, path)
        node.core.runtime.emit(VolumeReplaced(str(path), old))

    async def _require_unneeded(self, old: DriveId) -> None:
        """Raises ConfigError if an object may need a missing drive, for which a rebuild would not wait (I35)."""
        if not self._can_lose_missing:
            self._can_lose_missing = await self._node.core.stop_gate.can_lose(list(self._missing))
        if not self._can_lose_missing:
            raise ConfigError(
                "some objects may need the disk that was there. Put it back, or if it is permanently lost, run "
                f"`storectl drive replace {old.hex()[:8]} --accept-data-loss`"
            )


def _find_missing(node: Node) -> dict[DriveId, Path]:
    """Returns the configured directories of the drives that were not found at the start."""
    return {
        slot.member.drive: slot.path
        for slot in node.plan.slots
        if slot.state is not DriveState.ACTIVE
        and isinstance(slot.path, Path)
        and slot.path in node.plan.directories
    }


def _is_empty(path: Path) -> bool:
    (inspected,) = inspect_directories([path])
    return is_empty_volume(inspected)


async def _check_volume(node: Node, old: DriveId, path: Path, *, checks_mount: bool) -> None:
    """Raises ConfigError if an empty directory may be misspelt, or may only lack its disk."""
    recorded = node.layout.mount_depths_of(node.core.me)
    command = f"storectl drive replace {old.hex()[:8]}"
    if find_unrecorded([path], recorded):
        raise ConfigError(
            "this node has no record of a disk at that path. Check the path, and mount the disk. If it is a new one, "
            f"run `{command}`"
        )
    if checks_mount:
        depths = await node.core.runtime.offload(partial(measure_depths, [path]))
        if problem := describe_unmounted([path], recorded, depths):
            raise ConfigError(f"{problem}. To use the directory as it is, run `{command} --force`")


async def _fill(node: Node, old: DriveId, path: Path) -> None:
    """Makes a new drive of the empty directory `path`, and lets it take over the positions of `old`, if any.

    Raises ClusterError.
    """
    if not find_positions(node.layout, old):
        await node.node_drives.add(path)
        await _retire(node, old)
        return
    planned = await plan_replacement(node, old.hex(), str(path), is_checked=True)
    if planned.tolerates < 0:
        raise ConfigError("too few other drives are in service to rebuild its data")
    await start_replacement(node, planned)


async def _retire(node: Node, old: DriveId) -> None:
    """Has the rebalancer rebuild whatever the layout still has on a drive, after which the node removes it."""
    if old in node.layout.entries:
        change = partial(set_drive_state, drives=[old], state="retiring")
        await node.core.agreement.propose(node.registers, change)
    else:
        await node.node_drives.remove(old)


def _was_interrupted(node: Node, old: DriveId, path: Path) -> bool:
    """Returns whether an earlier attempt has formatted the new drive at `path`, and stopped before it retired `old`.

    The sign is a drive that was added after `old`, is in service at the same path, and is meant to stay.
    """
    drives = [slot.member.drive for slot in node.plan.slots]
    if old not in drives:
        return False
    later_slots = node.plan.slots[drives.index(old) + 1 :]
    return any(
        slot.member.path == str(slot.path) == str(path)
        and node.slots.by_id[slot.member.drive].state in ANSWERING
        and not is_retiring(node.layout, slot.member.drive)
        for slot in later_slots
    )
