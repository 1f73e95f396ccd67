"""Gives drives whose indexes are damaged or rolled back new ones, which are filled again from the other drives.

A damaged page or a lost commit may have held promises, which nobody else knows. So the drive's folder becomes another
drive, which has promised nothing yet and takes over the place, as `storectl drive replace` has it. The shards in the
folder stay. The new drive checks them, and takes in those that are whole.
"""

import math
from collections.abc import Callable
from contextlib import suppress

import msgspec
import trio

from cluster.admin.replacement import plan_replacement, replace
from cluster.base.errors import ClusterError
from cluster.base.ids import DriveId
from cluster.node.running import Node
from cluster.topology.changes.positions import position_at

_CHECK_SECONDS = 5.0
_AGAIN_SECONDS = 86_400.0  # a disk that damages its data more often has to be looked at


class IndexRenewed(msgspec.Struct, frozen=True):
    """Event: a folder with a damaged index has become another drive, which is filled from the others."""

    path: str
    drive: DriveId


class IndexRenewal:
    """Looks after the drives of one node. `run` must be running."""

    def __init__(self, node: Node, emit: Callable[[object], None]) -> None:
        self._node, self._emit = node, emit
        self._renewed: dict[str, float] = {}  # folders, and when

    async def run(self) -> None:
        """Runs until cancelled."""
        while True:
            await trio.sleep(_CHECK_SECONDS)
            await self._node.core.upkeep.switch.wait_running()
            for drive in self._node.slots.find_damaged():
                if drive not in self._node.slots.by_id:
                    continue  # an operator has replaced it meanwhile
                path = str(self._node.slots.by_id[drive].root)
                if trio.current_time() > self._renewed.get(path, -math.inf) + _AGAIN_SECONDS:
                    with suppress(
                        ClusterError
                    ):  # too few other drives now: the next check tries again
                        await self._renew(drive, path)

    async def _renew(self, drive: DriveId, path: str) -> None:
        planned = await plan_replacement(self._node, drive.hex(), path)
        if not planned.renews_index:
            return  # another disk is mounted there: the operator decides what becomes of it
        if position_at(self._node.layout, planned.place).recovery == "lost":
            return  # a forced recovery has given it up, and `storectl salvage` may still need its index
        members = self._node.table.members_of(planned.place.set_id)
        if members.electorate.read.is_lost(members.unable()) or self._node.layout.takes_back(drive):
            return  # its index may have the last copy of some rows, which a forced recovery needs
        new = await replace(self._node, planned)
        self._renewed[path] = trio.current_time()
        self._emit(IndexRenewed(path, new.drive))
