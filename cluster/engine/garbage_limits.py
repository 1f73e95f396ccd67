"""Decides which garbage of a drive loses its grace period because a quota applies to it. Performs no I/O."""

from collections import Counter, deque
from collections.abc import Callable, Hashable, Sequence
from typing import NamedTuple, Protocol

import attrs

from cluster.base.ids import BucketId, DataId

_SLOTS = 64  # into which the grace period is divided for counting the garbage that it keeps
# A group that waits for its readers counts with at least this size, which bounds the number of such groups.
_LEAST_BYTES = 64 << 10


class GarbageLimit(NamedTuple):
    """How many bytes of shards one drive keeps as garbage for all the buckets that share a quota."""

    holder: Hashable  # identifies the quota
    kept_bytes: int  # for the whole grace period
    read_bytes: int  # in addition, for as long as they are being read


class GarbageGroup(NamedTuple):
    """The bodies of one key that became garbage together, such as the parts of an object."""

    due_ms: int
    bucket: BucketId
    bodies: Sequence[DataId]
    shard_bytes: int
    # The parts of a deduplicated object have no common key, so a drive cannot tell which of them a download will need.
    is_shared: bool = False


class LimitedCollector(Protocol):
    """The side of a drive's garbage collector through which its node applies the limits. Times are Trio's."""

    async def needs_limits(self) -> bool:
        """Returns whether `limit_new` has anything to do. Raises DriveError."""
        ...

    def pass_over_new(self, read_at: float) -> None:
        """Leaves the new garbage its grace period, because there were no quotas at `read_at`."""
        ...

    async def limit_new(
        self, read_at: float, find_limit: Callable[[BucketId], GarbageLimit | None]
    ) -> bool:
        """Counts the new garbage, removes what exceeds a limit, and returns whether there was any. Raises DriveError.

        `find_limit` must know all buckets that existed at `read_at`. Younger garbage is left for a later call.
        """
        ...


@attrs.define
class _Holding:
    """The garbage that counts towards one quota."""

    limit: GarbageLimit
    # The bytes that keep their grace period, by the time at which they are all due.
    kept_by_slot: Counter[int] = attrs.field(factory=Counter)
    excess: deque[GarbageGroup] = attrs.field(factory=deque)  # oldest first


class LimitedGarbage:
    """The garbage of one drive to which limits apply. Times are those of the drive's clock."""

    def __init__(self, grace_ms: int) -> None:
        self._slot_ms = max(1, grace_ms // _SLOTS)
        self._holdings: dict[Hashable, _Holding] = {}

    @property
    def has_excess(self) -> bool:
        """Whether garbage beyond a limit is waiting for its readers."""
        return any(holding.excess for holding in self._holdings.values())

    def add(self, group: GarbageGroup, limit: GarbageLimit) -> None:
        """Counts new garbage, which keeps its grace period if it is within the limit."""
        holding = self._holdings.setdefault(limit.holder, _Holding(limit))
        holding.limit = limit
        if holding.kept_by_slot.total() + group.shard_bytes <= limit.kept_bytes:
            slot_end_ms = (group.due_ms // self._slot_ms + 1) * self._slot_ms
            holding.kept_by_slot[slot_end_ms] += group.shard_bytes
        else:
            holding.excess.append(group)

    def forget_due(self, now_ms: int) -> None:
        """Stops counting the garbage whose grace period has ended."""
        for holder, holding in list(self._holdings.items()):
            for slot_end_ms in [end_ms for end_ms in holding.kept_by_slot if end_ms <= now_ms]:
                del holding.kept_by_slot[slot_end_ms]
            while holding.excess and holding.excess[0].due_ms <= now_ms:
                holding.excess.popleft()
            if not holding.kept_by_slot and not holding.excess:
                del self._holdings[holder]

    def take_removable(self, is_read: Callable[[Sequence[DataId]], bool]) -> list[GarbageGroup]:
        """Returns and forgets the excess that nobody reads, and the oldest of the rest if that is too much, too.

        The newest group that is being read stays whatever its size, since it may be older than the quota. Shared
        bodies always count as being read.
        """
        removable: list[GarbageGroup] = []
        for holding in self._holdings.values():
            spared: deque[GarbageGroup] = deque()
            spared_bytes = 0
            for group in reversed(holding.excess):
                size = max(group.shard_bytes, _LEAST_BYTES)
                fits = not spared or spared_bytes + size <= holding.limit.read_bytes
                if fits and (group.is_shared or is_read(group.bodies)):
                    spared.appendleft(group)
                    spared_bytes += size
                else:
                    removable.append(group)
            holding.excess = spared
        return removable
