"""Gives the pieces of a node's repairs their time: all at once on an idle node, few at a time while clients are active.

A large piece takes both the interpreter and the disks for some milliseconds. Several of them beside each other would
add up, and a client would wait for all.
"""

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import trio

from cluster.drives.background_switch import UpkeepSwitch
from cluster.healing.clients_first import ClientsFirst

# Relative to the time of the piece before it. With three busy clients on two cores, a repair then has half of the speed
# that it has without rests, and the p99 of their requests is the same as without a repair.
_REST = 0.5
_SMALL = 256 * 1024  # pieces up to this size share commits, and mostly wait for them
_SMALL_AT_ONCE = 4


class Turns:
    """Call `take` around each piece of work."""

    def __init__(self, clients_first: ClientsFirst, switch: UpkeepSwitch) -> None:
        self._clients_first, self._switch = clients_first, switch
        self._large = trio.CapacityLimiter(1)
        self._small = trio.CapacityLimiter(_SMALL_AT_ONCE)
        self._free_at = 0.0  # when the next piece may begin at the speed that operators have set

    @asynccontextmanager
    async def take(self, size: int, moved: float = 0.0) -> AsyncIterator[None]:
        """Waits for the turn of a piece of `size` bytes, for which each drive reads or writes `moved` bytes.

        While clients are active, the turn ends with a rest.
        """
        await self._switch.wait_running()
        now = trio.current_time()
        begin_at = max(self._free_at, now)
        self._free_at = begin_at + moved / self._switch.speed
        if begin_at > now:
            await trio.sleep_until(begin_at)
        async with AsyncExitStack() as stack:
            if self._clients_first.is_active(trio.current_time()):
                await stack.enter_async_context(self._small if size <= _SMALL else self._large)
            begun = trio.current_time()
            yield
            now = trio.current_time()
            if self._clients_first.is_active(now):
                await trio.sleep(_REST * (now - begun))
