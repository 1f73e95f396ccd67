"""Delivers the reference checks of remote bodies, which version 1.0 has stored outside the set of their register.

The check of a remote body goes through three steps:

1. A drive of the register's set accepts a state, and stores a check for the drives that hold the body.
2. Its node delivers the check to those drives, which store it as their own.
3. When the check is due, their nodes read the register, and decide whether to keep, collect or repair each shard.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

import trio

from cluster.base.errors import UnavailableError
from cluster.base.ids import DriveId, PartitionId, RowKey
from cluster.drives.drive import Drive, DriveError
from cluster.engine.hosted_drive import HostedDrive
from cluster.engine.index.rows import CheckKind
from cluster.engine.rows.queues.reference_checks import CHECKS_AT_A_TIME
from cluster.healing.due_checks import CHECKS_TIMEOUT_SECONDS, DueBody, read_due_checks
from cluster.healing.settings import HealingSettings
from cluster.layout.document import Layout
from cluster.register.partitions import partition_of


class CheckDelivery:
    """Sends the outgoing checks of one node's drives. `deliver` must be called periodically."""

    def __init__(
        self,
        layout: Callable[[], Layout],
        drives_of: Callable[[PartitionId], Sequence[Drive]],
        own: Callable[[], Mapping[DriveId, HostedDrive]],
        settings: HealingSettings,
    ) -> None:
        self._layout = layout
        self._drives_of = drives_of
        self._own = own
        self._settings = settings

    async def deliver(self) -> bool:
        """Delivers checks to the drives that hold the bodies. Returns whether there may be more.

        A check is kept here until all of those drives have stored it durably.
        """
        bodies, more = await read_due_checks(self._own().values(), CheckKind.OUTGOING)
        by_drive: dict[tuple[PartitionId, int], list[DueBody]] = {}
        for body in bodies:
            partition = partition_of(
                self._layout().masks, body.check.set_id, RowKey(body.check.owner)
            )
            for position in range(body.check.positions.bit_length()):
                if body.check.positions >> position & 1:
                    by_drive.setdefault((partition, position), []).append(body)
        delivered: dict[int, int] = {}  # by id(body): bitmap of the positions that have the check
        async with trio.open_nursery() as nursery:
            for (partition, position), due_bodies in by_drive.items():
                nursery.start_soon(self._deliver_to, partition, position, due_bodies, delivered)
        for body in bodies:
            for keeper, due in body.found:
                keeper.mark_sent(due, delivered.get(id(body), 0), self._settings.reference_again_ms)
        return more

    async def _deliver_to(
        self,
        partition: PartitionId,
        position: int,
        bodies: Sequence[DueBody],
        delivered: dict[int, int],
    ) -> None:
        try:
            drive = self._drives_of(partition)[position]
        except (UnavailableError, IndexError):
            return  # a set of a newer layout than this node has
        for start in range(0, len(bodies), CHECKS_AT_A_TIME):
            some = bodies[start : start + CHECKS_AT_A_TIME]
            with suppress(DriveError), trio.move_on_after(CHECKS_TIMEOUT_SECONDS):
                await drive.check_references([body.check for body in some])
                for body in some:
                    delivered[id(body)] = delivered.get(id(body), 0) | 1 << position
