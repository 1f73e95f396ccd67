"""Chooses the positions and the number of data shards for a body.

A body gets the full erasure code of the store if enough drives can take shards, and fewer data shards otherwise.
"""

from collections.abc import Sequence
from functools import partial

import msgspec
import trio

from cluster.base.errors import QuorumError, StorageFullError, UnavailableError
from cluster.base.ids import PartitionId
from cluster.drives.drive import FULL, STAGING, Drive
from cluster.layout.partitions import Code, Partition
from cluster.layout.quorum import Quorum, data_shards, needed_shards
from cluster.objects.context import StoreContext


class Target(msgspec.Struct, frozen=True, kw_only=True):
    """The partition and the code for one attempt to store a body. Sets of positions are bitmaps."""

    partition: Partition
    drives: Sequence[Drive]  # one for each shard
    code: Code  # of the store
    k: int  # data shards of this body
    needed: int  # shards that must be durable (I4)
    avoid: int  # positions that get no shard
    full: int  # avoided positions that are out of space, and so cannot be repaired later
    slow: int = 0  # further positions that the code allows to leave out, because they are slow
    lost: int = 0  # the number of positions that a forced recovery has given up


class TargetChoice:
    """The choice of a target for each successive attempt to store one body."""

    def __init__(
        self,
        context: StoreContext,
        partition: PartitionId,
        size: int | None = 0,
        *,
        needs_all_drives: bool = False,
    ) -> None:
        """Prepares the choice for a body of `size` bytes (None if unknown). See PutRequest.needs_all_drives."""
        self._needs_all_drives = self._waits_for_slow = needs_all_drives
        self._context = context
        self._layout = context.layout()
        self._code = self._layout.code
        self._drives = context.drives_of(partition)[: self._code.n]
        self._partition = self._layout.partition(partition)
        self._size = size
        self._failed: Target | None = None  # the last failed attempt
        # Drives that refused earlier bodies are avoided. If that leaves no target, they are tried after all, because
        # they may have space again.
        self._heeds_refusals = True
        self._has_heeded = False

    def first(self) -> Target:
        """Chooses the target of the first attempt. Raises StorageFullError, QuorumError."""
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

    def can_spare(self, slow: int, usable: int, full: int) -> bool:
        """Returns whether the body can be stored on the `usable` positions without the `slow` ones, with some code."""
        code = self._code
        left = usable & ~slow
        lost = self._partition.count_lost(code)
        k = data_shards(code.k, code.m, live=left.bit_count(), full=full.bit_count(), lost=lost)
        if k is None or self._waits_for_slow:
            return False
        if self._context.settings.ack == "shards":
            return True
        machines = [self._layout.machines[one.node] for one in self._partition.positions]
        return is_spread(left, usable, machines, k)

    def _choose(self) -> Target | None:
        target = self._plan()
        if target is None and self._has_heeded:
            self._heeds_refusals = False
            self._has_heeded = False
            self._failed = None
            return self._plan()
        return target

    def _plan(self) -> Target | None:
        """Returns how the partition would store the body, or None if it cannot or would repeat a failed attempt."""
        partition = self._partition
        drives = self._drives
        code = self._code
        full_drives = self._context.full_drives
        failed = self._failed
        full = full_drives.find_full(drives)
        avoid = sum(1 << p for p, drive in enumerate(drives) if drive.state not in STAGING)
        if failed is not None:
            avoid = avoid | failed.avoid
            full = full | failed.full
        elif self._heeds_refusals:
            refusing = full_drives.find_refusing(drives, (self._size or 0) // code.k + 1) & ~full
            self._has_heeded = self._has_heeded or bool(refusing)
            full = full | refusing
        avoid |= full
        leaving = self._find_leaving()
        lost = partition.count_lost(code)
        count_k = partial(data_shards, code.k, code.m, full=full.bit_count(), lost=lost)
        # Nodes that are about to stop get no shards, unless the partition cannot do without them.
        if leaving and count_k(live=code.n - (avoid | leaving).bit_count()) is not None:
            avoid |= leaving
        slow = (self._find_slow() | (0 if failed is None else failed.slow)) & ~avoid
        if slow and not self.can_spare(slow, ~avoid & (1 << code.n) - 1, full):
            slow = 0
            self._waits_for_slow |= failed is not None  # or the next attempt would end as the last
        k = count_k(live=code.n - (avoid | slow).bit_count())
        if k is None or (
            failed is not None and k >= failed.k and not failed.slow & ~(slow | avoid)
        ):
            return None
        if self._needs_all_drives and avoid:
            return None
        return Target(
            partition=partition,
            drives=drives,
            code=code,
            k=k,
            avoid=avoid,
            full=full,
            lost=lost,
            slow=slow,
            needed=needed_shards(k, code.k, code.n, lost),
        )

    def _find_slow(self) -> int:
        slow = self._context.write_monitor.slow_drives.find(trio.current_time())
        drives = self._drives if slow else ()
        return sum(1 << p for p, drive in enumerate(drives) if drive.drive_id in slow)

    def _find_leaving(self) -> int:
        """Returns a bitmap of the positions whose nodes have announced a stop."""
        nodes = self._context.stop_notices.leaving(trio.current_time())
        positions = self._partition.positions[: self._code.n] if nodes else ()
        return sum(1 << p for p, position in enumerate(positions) if position.node in nodes)


def is_spread(durable: int, expected: int, machines: Sequence[str], k: int) -> bool:
    """Returns whether the `durable` shards survive the loss of any one machine, or waiting for more would not help.

    `durable` and `expected` are bitmaps of positions, and `machines[p]` is the machine of position p. Waiting does not
    help if even the `expected` shards would not survive such a loss.
    """
    return survives_a_machine(durable, machines, k) or not survives_a_machine(
        durable | expected, machines, k
    )


def survives_a_machine(positions: int, machines: Sequence[str], k: int) -> bool:
    """Returns whether k of the shards in the bitmap `positions` remain after the loss of any one machine.

    This is a simplified form of Tahoe-LAFS's "servers of happiness", since a drive holds only one shard of a body.
    """
    held = [machine for position, machine in enumerate(machines) if positions >> position & 1]
    most = max((held.count(machine) for machine in held), default=0)
    return len(held) - most >= k
