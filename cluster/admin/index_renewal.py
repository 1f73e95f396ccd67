"""Rebuilds the index of a drive from the other drives when it is corrupt or has been rolled back.

A corrupt page or a lost commit may have held Paxos promises that no other drive knows. The drive's directory therefore
becomes a new drive, which has promised nothing and takes over the position, as with `storectl drive replace`. The shard
files stay in the directory, and the new drive adopts those that it finds intact.
"""

import math
from collections.abc import Callable, Container
from contextlib import suppress

import msgspec
import trio

from cluster.admin.replacement import plan_replacement, start_replacement
from cluster.base.activity import ActivityWatch
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.layout.position_set import PositionSet
from cluster.metadata.members import Members
from cluster.node.running import Node
from cluster.topology.changes.positions import find_positions

_CHECK_SECONDS = 5.0
_AGAIN_SECONDS = 86_400.0  # a disk that corrupts its data more often needs an operator


class IndexRenewed(msgspec.Struct, frozen=True):
    """Event: a directory with a corrupt index has become a new drive, which is being rebuilt."""

    path: str
    drive: DriveId


class IndexRenewal:
    """Renews the indexes of one node's drives, each at most once a day."""

    def __init__(self, node: Node, emit: Callable[[object], None]) -> None:
        self._node = node
        self._emit = emit
        self._renewed: dict[str, float] = {}  # the Trio time of each directory's last renewal

    async def run(self) -> None:
        """Runs until cancelled. While background work is paused, it begins no renewal."""
        node = self._node
        watch = ActivityWatch(node.core.activity)
        while True:
            await trio.sleep(_CHECK_SECONDS)
            if not node.core.background.switch.is_paused:
                await self._step()
            if not node.slots.find_damaged():
                await watch.rest()

    async def _step(self) -> None:
        """Renews the damaged indexes that the other drives can rebuild now."""
        for drive in self._node.slots.find_damaged():
            if drive not in self._node.slots.by_id:
                continue  # an operator has replaced it meanwhile
            path = str(self._node.slots.by_id[drive].root)
            if trio.current_time() > self._renewed.get(path, -math.inf) + _AGAIN_SECONDS:
                # If too few other drives are in service, the next check tries again.
                with suppress(ClusterError):
                    await self._renew(drive, path)

    async def _renew(self, drive: DriveId, path: str) -> None:
        """Makes a new drive of the directory `path`, unless the damaged index may still be needed.

        Raises ClusterError if the replacement is not possible now.
        """
        planned = await plan_replacement(self._node, drive.hex(), path)
        # An unused drive in this directory is left from a renewal that could not change the layout.
        if not planned.renews_index and planned.unused is None:
            return  # another disk is mounted there: the operator decides what becomes of it
        if drive in self._node.layout.given_up:
            return  # a forced recovery has given it up, and `storectl salvage` may still need its index
        positions = find_positions(self._node.layout, drive)
        members = [self._node.registers.members_of(target.partition) for target in positions]
        damaged = {
            status.drive for status in await self._node.core.drive_statuses() if status.lost_ranges
        }
        lacks_quorum = any(_lacks_quorum(partition, damaged) for partition in members)
        if lacks_quorum or self._node.layout.takes_back(drive):
            return  # its index may have the last copy of some rows, which a forced recovery needs
        new = await start_replacement(self._node, planned)
        self._renewed[path] = trio.current_time()
        self._emit(IndexRenewed(path, new.drive))


def _lacks_quorum(members: Members, damaged: Container[DriveId]) -> bool:
    """Returns whether a partition has no read quorum without the `damaged` drives and those that cannot vote now."""
    damaged_members = PositionSet.of(
        number for number, drive in enumerate(members.drives) if drive.drive_id in damaged
    )
    unusable = PositionSet(members.unable()) | damaged_members
    return members.electorate.read.is_lost(unusable.bitmap)
