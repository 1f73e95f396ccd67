"""Divides a limited quantity, such as memory, so that no requester can keep it from the others (ADR 103).

Two rules apply to each *group* of requests: those of one user, those of the user from one address, those for one bucket
from there, and those for one key in it.

- **A group may hold only a multiple of what it leaves free**, so a newcomer finds room at once, however long the others
  keep theirs. These are the dynamic thresholds of Choudhury and Hahne (IEEE/ACM Transactions on Networking, 1998).
- **Groups that wait take turns**, however many requests each has.
"""

import math
from collections import OrderedDict
from collections.abc import AsyncIterator, Callable, Hashable
from contextlib import asynccontextmanager

import attrs
import trio

from cluster.base.errors import OverloadedError
from cluster.base.request_waits import note_wait
from cluster.base.requesters import Requester, current_requester

# A request that has not begun by then is refused, before its client gives up. The AWS SDKs wait for 60 seconds.
MAX_WAIT_SECONDS = 50.0
# It is refused at once if its client already waits for so many keys of the bucket.
MAX_WAITING_KEYS = 1024

# The leading fields of a Requester. The empty group is everybody.
_Group = tuple[Hashable, ...]
# The lengths of the four kinds of groups.
_USER = 1
_ADDRESS = 2
_BUCKET = 3
_KEY = 4
# The multiples of the first rule. Alone, a key can get 3/4 of the limit, a bucket 6/7, and a user 24/25.
_MULTIPLES = {_USER: 24, _ADDRESS: 12, _BUCKET: 6, _KEY: 3}


@attrs.define(eq=False)
class _Claim:
    """A request for `size` units that waits for its turn."""

    requester: Requester
    size: int
    granted: trio.Event = attrs.field(factory=trio.Event)

    def list_places(self) -> list[tuple[_Group, Hashable]]:
        """Returns the lines in which the claim waits, from the outermost, as pairs of a group and its member there.

        Each group has a line of its subgroups: everybody has one of users, a user has one of addresses, and so on. The
        line of a key holds the claims themselves.
        """
        path = (*self.requester, self)
        return [(path[:length], member) for length, member in enumerate(path)]


class FairBudget:
    """A semaphore whose units are divided among requesters.

    `limit` returns the number of units. Call `grant_waiting` when that has risen. A request for more than the limit is
    granted when nothing else is held.
    """

    def __init__(self, limit: Callable[[], int]) -> None:
        self._limit = limit
        self.used = 0
        self._held: dict[_Group, int] = {}
        # For each group with claims, its waiting members in the order of their turns. Those of a key are the claims.
        self._lines: dict[_Group, OrderedDict[Hashable, None]] = {}

    @property
    def has_waiters(self) -> bool:
        """Whether any request waits."""
        return bool(self._lines)

    def count_waiting(self, requester: Requester) -> int:
        """Returns for how many keys of its bucket the client of this requester waits."""
        return len(self._lines.get(requester[:_BUCKET], ()))

    def try_acquire(self, requester: Requester, size: int) -> bool:
        """Takes `size` units if that needs no wait, and returns whether it did."""
        if self._lines:  # others wait, so the request succeeds only if it gets the turn at once
            claim = _Claim(requester, size)
            self._enter(claim, goes_first=False)
            if not claim.granted.is_set():
                self._leave(claim)
            return claim.granted.is_set()
        left = self._limit() - self.used - size
        is_ample = self.used + size <= _MULTIPLES[_KEY] * left  # even if one key held all of it
        if not is_ample:
            groups = (requester[:length] for length in _MULTIPLES)
            if not all(self._may_grow(group, size, left) for group in groups):
                return False
            if left < 0 and self.used:
                return False
        self._add(requester, size)
        return True

    async def acquire(
        self,
        requester: Requester,
        size: int,
        *,
        seconds: float = math.inf,
        goes_first: bool = False,
    ) -> None:
        """Waits for `size` units. It is not a checkpoint if they are available at once.

        Args:
            requester: Who is charged until `release`.
            size: The number of units.
            seconds: How long a request that has not begun may wait. Other requests are never refused.
            goes_first: Whether the request goes ahead of its client's other requests for the same bucket.

        Raises:
            OverloadedError: The time is over, or MAX_WAITING_KEYS is reached.
        """
        if not self._lines and self.try_acquire(requester, size):
            return
        claim = _Claim(requester, size)
        self._enter(claim, goes_first=goes_first)
        if claim.granted.is_set():
            return
        if seconds < math.inf and self.count_waiting(requester) > MAX_WAITING_KEYS:
            self._withdraw(claim)
            raise OverloadedError(f"{MAX_WAITING_KEYS} requests of this client are waiting")
        begun = trio.current_time()
        try:
            with trio.move_on_after(seconds):
                await claim.granted.wait()
        except BaseException:
            self._withdraw(claim)
            raise
        finally:
            note_wait("admission", trio.current_time() - begun)
        if not claim.granted.is_set():
            self._withdraw(claim)
            raise OverloadedError("the request could not begin, because the node is too busy")

    def release(self, requester: Requester, size: int) -> None:
        """Returns units that the requester holds."""
        self._add(requester, -size)
        self.grant_waiting()

    def grant_waiting(self) -> None:
        """Serves the waiting requests for which there is room. One that has the turn is not overtaken."""
        while self._lines:
            free = self._limit() - self.used
            claim = self._find_next((), free)
            if claim is None:
                return
            if claim.size > free and self.used:  # a claim above the limit must be alone
                return
            # The claim's groups have had their turn, and go to the end of their lines.
            for group, member in claim.list_places():
                self._lines[group].move_to_end(member)
            self._leave(claim)
            self._add(claim.requester, claim.size)
            claim.granted.set()

    def _find_next(self, group: _Group, free: int) -> _Claim | None:
        """Returns the claim that has the turn in a group, or None if the group or all its members hold too much."""
        for member in self._lines[group]:
            if isinstance(member, _Claim):
                claim: _Claim | None = member
            else:
                claim = self._find_next((*group, member), free)
            if claim is not None:
                return claim if self._may_grow(group, claim.size, free - claim.size) else None
        return None

    def _may_grow(self, group: _Group, size: int, left: int) -> bool:
        """Returns whether a group may take `size` more units, if `left` units would then remain free.

        A group that holds nothing always may.
        """
        held = self._held.get(group)
        return held is None or held + size <= _MULTIPLES[len(group)] * left

    def _add(self, requester: Requester, size: int) -> None:
        """Charges `size` units to the requester and all its groups. A negative size returns units."""
        self.used += size
        for length in _MULTIPLES:
            group = requester[:length]
            held = self._held.pop(group, 0) + size
            assert held >= 0
            if held:
                self._held[group] = held

    def _enter(self, claim: _Claim, *, goes_first: bool) -> None:
        """Puts a claim into the lines of all its groups, and grants it at once if that is possible."""
        for group, member in claim.list_places():
            line = self._lines.setdefault(group, OrderedDict())
            line.setdefault(member)
            if goes_first and len(group) >= _BUCKET:
                line.move_to_end(member, last=False)
        self.grant_waiting()

    def _withdraw(self, claim: _Claim) -> None:
        """Gives up a claim. If it has been granted meanwhile, its units are returned."""
        if claim.granted.is_set():
            self._add(claim.requester, -claim.size)
        else:
            self._leave(claim)
        self.grant_waiting()

    def _leave(self, claim: _Claim) -> None:
        """Removes a claim from its line, and each group whose line that empties from the line of its parent."""
        for group, member in reversed(claim.list_places()):
            del self._lines[group][member]
            if self._lines[group]:
                return
            del self._lines[group]


def fixed_budget(limit: int) -> FairBudget:
    """Returns a budget whose limit never changes."""
    return FairBudget(lambda: limit)


@asynccontextmanager
async def holding(
    budget: FairBudget, size: int = 1, *, seconds: float = math.inf
) -> AsyncIterator[None]:
    """Holds `size` units for the current requester. Raises OverloadedError if it has waited for `seconds`."""
    requester = current_requester()
    await budget.acquire(requester, size, seconds=seconds)
    try:
        yield
    finally:
        budget.release(requester, size)


class FairLocks:
    """A lock for each name, at which requesters take turns. It takes memory only while it is in use."""

    def __init__(self) -> None:
        self._locks: dict[str, FairBudget] = {}

    @asynccontextmanager
    async def holding(self, name: str) -> AsyncIterator[None]:
        """Holds the lock of a name for the current requester. It is not a checkpoint if the lock is free."""
        lock = self._locks.setdefault(name, fixed_budget(1))
        try:
            async with holding(lock):
                yield
        finally:
            if not lock.used and not lock.has_waiters:
                self._locks.pop(name, None)
