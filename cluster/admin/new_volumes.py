"""Replaces the drives in whose place a node with the cluster secret has found empty volumes at its start (ADR 112).

It does what `storectl drive replace` does, but only while the other drives can serve everything without the old one.
"""

from functools import partial
from pathlib import Path

import msgspec
import trio

from cluster.admin.replacement import plan_replacement, start_replacement
from cluster.base.errors import ClusterError, ConfigError
from cluster.base.ids import DriveId
from cluster.drive_lifecycle.mount_depths import describe_unmounted, measure_depths
from cluster.drive_lifecycle.start_plan import Slot, inspect_directories
from cluster.drives.drive import ANSWERING, DriveState
from cluster.engine.local.format import DirectoryContent
from cluster.node.running import Node
from cluster.state.config import Config
from cluster.topology.changes.positions import find_positions

_CHECK_SECONDS = 2.0


class VolumeReplaced(msgspec.Struct, frozen=True):
    """Event: the empty volume in the place of a drive has become a new drive, which is being filled."""

    path: str
    former: DriveId


async def fill_new_volumes(node: Node, config: Config) -> None:
    """Returns when each drive that was missing at the start has returned, or has been replaced."""
    if (
        node.member is None
        or not node.member.cluster_secret_id
        or config.replace_volumes == "never"
    ):
        return
    missing = {
        slot: slot.path
        for slot in node.plan.slots
        if slot.state is not DriveState.ACTIVE
        and isinstance(slot.path, Path)
        and slot.path in node.plan.directories
    }
    while missing:
        await node.core.background.switch.wait_running()
        for slot, path in list(missing.items()):
            drive, problem = node.slots.by_id.get(slot.member.drive), ""
            if drive is None or drive.state in ANSWERING:
                del missing[slot]
            elif not node.describe_absence():
                try:
                    await _replace(
                        node, slot, path, checks_mount=config.replace_volumes == "mounted"
                    )
                except ClusterError as error:
                    problem = f"{path} is not filled yet: {error}"
            node.core.local_warnings[str(path)] = problem
        await trio.sleep(_CHECK_SECONDS)


async def _replace(node: Node, slot: Slot, path: Path, *, checks_mount: bool) -> None:
    """Replaces a drive if its directory is a new volume. Raises ClusterError."""
    old, offload = slot.member.drive, node.core.runtime.offload
    if not _was_interrupted(node, old, path):
        (found,) = await offload(partial(inspect_directories, [path]))
        if found.content is not DirectoryContent.EMPTY:
            return
        before, now = (
            node.layout.mount_depths_of(node.core.me),
            await offload(partial(measure_depths, [path])),
        )
        if checks_mount and (problem := describe_unmounted([path], before, now)):
            raise ConfigError(problem)
        if find_positions(node.layout, old):
            planned = await plan_replacement(node, old.hex(), str(path), checks_mount=False)
            if planned.tolerates < 0:
                raise ConfigError("too few other drives are in service to rebuild its data")
            await start_replacement(node, planned)
        else:
            await node.node_drives.add(path)
    await node.node_drives.remove(
        old
    )  # the rebalancer rebuilds whatever the layout still has on it
    node.core.runtime.emit(VolumeReplaced(str(path), old))


def _was_interrupted(node: Node, old: DriveId, path: Path) -> bool:
    """Returns whether a later drive was formatted at this path, and is in service there."""
    drives = [slot.member.drive for slot in node.plan.slots]
    return old in drives and any(
        slot.member.path == str(slot.path) == str(path)
        and node.slots.by_id[slot.member.drive].state in ANSWERING
        for slot in node.plan.slots[drives.index(old) + 1 :]
    )
