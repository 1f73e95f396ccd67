"""Chooses the positions and the number of data shards for a body.

A body gets the full erasure code of the store if enough drives can take shards, and fewer data shards otherwise.
"""

from collections.abc import Sequence

import msgspec
import trio

from cluster.base.errors import QuorumError, StorageFullError, UnavailableError
from cluster.base.ids import PartitionId
from cluster.drives.drive import FULL, STAGING, Drive
from cluster.drives.slow_drives import DriveAccess
from cluster.layout.partitions import Code, Partition
from cluster.layout.position_set import NO_POSITIONS, PositionSet
from cluster.layout.quorum import Quorum, data_shards, needed_shards
from cluster.objects.context import StoreContext


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The partition and the code for one attempt to store a body."""

    partition: Partition
    drives: Sequence[Drive]  # one for each shard
    code: Code  # of the store
    k: int  # data shards of this body
    needed: int  # shards that must be durable before a record may refer to the body (I4)
    avoid: PositionSet  # positions that get no shard
    full: PositionSet  # avoided positions that are out of space, and so cannot be repaired later
    slow: PositionSet  # further positions that the code allows to leave out, because they are slow
    lost: int  # the number of positions that a forced recovery has given up


class TargetChoice:
    """The choice of a target for each successive attempt to store one body."""

    def __init__(
        self,
        context: StoreContext,
        partition: PartitionId,
        size: int | None = 0,
        *,
        needs_all_drives: bool = False,
        left_out: PositionSet = NO_POSITIONS,
    ) -> None:
        """Prepares the choice for a body of `size` bytes (None if unknown). See PutRequest.needs_all_drives.

        If the body is stored for the second time, `left_out` has the positions that it lacked. They count as slow.
        """
        self._left_out = left_out
        self._needs_all_drives = needs_all_drives
        self._waits_for_slow = needs_all_drives
        self._context = context
        self._layout = context.layout()
        self._code = self._layout.code
        self._drives = context.drives_of(partition)[: self._code.n]
        self._partition = self._layout.partition(partition)
        self._lost = self._partition.count_lost(self._code)
        self._size = size
        self._failed: Target | None = None  # the last failed attempt
        # Drives that refused earlier bodies are avoided. If that leaves no target, they are tried after all, because
        # they may have space again.
        self._heeds_refusals = True
        self._has_avoided_refusing = False

    def first(self) -> Target:
        """Chooses the target of the first attempt from what this process knows, without asking any drive.

        Raises:
            StorageFullError: Too few drives can take shards, and at least one is full.
            QuorumError: Too few drives can take shards, and none is full.
        """
        target = self._choose()
        if target is not None:
            return target
        drives = self._drives
        live = sum(drive.state in STAGING for drive in drives)
        if any(drive.state in FULL for drive in drives):
            raise StorageFullError(f"{live} of {len(drives)} drives have free space")
        raise QuorumError(Quorum(len(drives)).accept, live, "can take shards")

    def after_failure(self, failed: Target, error: UnavailableError | StorageFullError) -> Target:
        """Chooses a target with fewer data shards, or with the slow drives after all. Raises `error` if there is none.

        `failed` must include the positions that failed or were found full during the attempt.
        """
        self._failed = failed
        target = self._choose()
        if target is None:
            raise error
        return target

    def can_spare(self, slow: PositionSet, usable: PositionSet, full: PositionSet) -> bool:
        """Returns whether the body can be stored on the `usable` positions without the `slow` ones, with some code."""
        remaining = usable - slow
        k = self._count_data_shards(remaining, full)
        if k is None or self._waits_for_slow:
            return False
        if self._context.settings.ack == "shards":
            return True
        machines = [self._layout.machines[position.node] for position in self._partition.positions]
        return is_spread(remaining, usable, machines, k)

    def _choose(self) -> Target | None:
        """Plans an attempt. As a last resort, it starts afresh with the drives that have refused earlier bodies."""
        target = self._plan()
        if target is None and self._has_avoided_refusing:
            self._heeds_refusals = False
            self._has_avoided_refusing = False
            self._failed = None
            return self._plan()
        return target

    def _plan(self) -> Target | None:
        """Returns how the partition would store the body, or None if it cannot or would repeat a failed attempt.

        Drives that are full or unavailable never get a shard. Those that are about to stop, and then those that are
        slow, are left out only if the others suffice. The drives that remain determine the number of data shards.
        """
        code = self._code
        everywhere = PositionSet.first(code.n)
        full = self._find_full()
        usable = everywhere - full - self._find_unavailable()
        usable = self._without_leaving(usable, full)
        slow = self._choose_slow_to_spare(usable, full)
        k = self._count_data_shards(usable - slow, full)
        avoid = everywhere - usable
        if k is None or self._repeats_failure(k, avoid, slow):
            return None
        if self._needs_all_drives and avoid:
            return None
        return Target(
            partition=self._partition,
            drives=self._drives,
            code=code,
            k=k,
            avoid=avoid,
            full=full,
            lost=self._lost,
            slow=slow,
            needed=needed_shards(k, code.k, code.n, self._lost),
        )

    def _find_full(self) -> PositionSet:
        """Returns the positions that are out of space, or probably have too little for a shard of this body."""
        full_drives = self._context.full_drives
        full = full_drives.find_full(self._drives)
        if self._failed is not None:
            return full | self._failed.full
        if not self._heeds_refusals:
            return full
        shard_bytes = (self._size or 0) // self._code.k + 1
        refusing = full_drives.find_refusing(self._drives, shard_bytes)
        if refusing.issubset(full):
            return full
        self._has_avoided_refusing = True
        return full | refusing

    def _find_unavailable(self) -> PositionSet:
        """Returns the positions whose drives take no shards now, or have failed in the last attempt."""
        unavailable = PositionSet.of(
            position for position, drive in enumerate(self._drives) if drive.state not in STAGING
        )
        if self._failed is not None:
            unavailable |= self._failed.avoid
        return unavailable

    def _without_leaving(self, usable: PositionSet, full: PositionSet) -> PositionSet:
        """Removes the positions whose nodes have announced a stop, unless the partition cannot do without them."""
        nodes = self._context.stop_notices.leaving(trio.current_time())
        if not nodes:
            return usable
        holders = self._partition.positions[: self._code.n]
        leaving = PositionSet.of(
            position for position, holder in enumerate(holders) if holder.node in nodes
        )
        staying = usable - leaving
        if self._count_data_shards(staying, full) is None:
            return usable
        return staying

    def _choose_slow_to_spare(self, usable: PositionSet, full: PositionSet) -> PositionSet:
        """Returns the usable positions that are slow if the body can do without all of them, and otherwise none."""
        slow = self._find_slow() & usable
        if not slow or self.can_spare(slow, usable, full):
            return slow
        if self._failed is not None:
            # Otherwise the next attempt would drop these drives on its way, and end like the last one.
            self._waits_for_slow = True
        return NO_POSITIONS

    def _find_slow(self) -> PositionSet:
        """Returns the positions whose drives are known to be slow, or were dropped as slow in the last attempt."""
        slow = self._left_out if self._failed is None else self._left_out | self._failed.slow
        slow_drives = self._context.write_monitor.slow_drives.find(DriveAccess.SHARD_WRITE)
        if slow_drives:
            slow |= PositionSet.of(
                position
                for position, drive in enumerate(self._drives)
                if drive.drive_id in slow_drives
            )
        return slow

    def _count_data_shards(self, live: PositionSet, full: PositionSet) -> int | None:
        """Returns k for a body that is written to the `live` positions, or None if they are too few."""
        code = self._code
        return data_shards(code.k, code.m, live=len(live), full=len(full), lost=self._lost)

    def _repeats_failure(self, k: int, avoid: PositionSet, slow: PositionSet) -> bool:
        """Returns whether a plan neither has fewer data shards than the last attempt, nor uses a drive it spared."""
        failed = self._failed
        if failed is None or k < failed.k:
            return False
        return failed.slow.issubset(avoid | slow)


def is_spread(durable: PositionSet, expected: PositionSet, machines: Sequence[str], k: int) -> bool:
    """Returns whether the `durable` shards survive the loss of any one machine, or waiting for more would not help.

    `machines[p]` is the machine of position p. Waiting does not help if even the `expected` shards would not survive
    such a loss.
    """
    if survives_a_machine(durable, machines, k):
        return True
    return not survives_a_machine(durable | expected, machines, k)


def survives_a_machine(positions: PositionSet, machines: Sequence[str], k: int) -> bool:
    """Returns whether k of the shards at `positions` remain after the loss of any one machine.

    This is a simplified form of Tahoe-LAFS's "servers of happiness", since a drive holds only one shard of a body.
    """
    holders = [machine for position, machine in enumerate(machines) if position in positions]
    most_on_one_machine = max((holders.count(machine) for machine in holders), default=0)
    return len(holders) - most_on_one_machine >= k
