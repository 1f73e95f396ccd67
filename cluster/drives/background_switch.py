"""Tells background work whether it may run, and how fast. Operators set this for the whole cluster."""

import math

import msgspec
import trio


class UpkeepOrders(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What operators want of upkeep: of repair, and of the check of all stored data."""

    is_paused: bool = False
    mib_per_second: float = (
        0.0  # read or written on each drive at most; 0: as fast as clients allow
    )
    scrub_request: int = 0  # another number: check all data now, and not within the usual days


class UpkeepSwitch:
    """Background work asks the switch before each piece. Upkeep is paused until the orders are known."""

    def __init__(self, orders: UpkeepOrders | None = None) -> None:
        self.orders = orders
        self._changed = trio.Event()
        # While clients are active, the drives of a node rest one after the other: so the work of many is no more than
        # that of one.
        self.rests = trio.Lock()

    @property
    def is_paused(self) -> bool:
        """Whether no new piece of work may begin."""
        return self.orders is None or self.orders.is_paused

    @property
    def speed(self) -> float:
        """Bytes a second that upkeep may read or write on each drive; inf: as many as clients allow."""
        limit = self.orders.mib_per_second if self.orders is not None else 0.0
        return limit * (1 << 20) if limit else math.inf

    @property
    def scrub_request(self) -> int:
        """The number of the last request to check all data now."""
        return 0 if self.orders is None else self.orders.scrub_request

    async def wait_running(self) -> None:
        """Wait until upkeep is not paused."""
        while self.is_paused:
            await self._changed.wait()

    async def wait_changed(self) -> None:
        """Wait until the orders change."""
        await self._changed.wait()

    def obey(self, orders: UpkeepOrders) -> None:
        """Follow these orders from now on."""
        if orders != self.orders:
            self.orders = orders
            changed, self._changed = self._changed, trio.Event()
            changed.set()
