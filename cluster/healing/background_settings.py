"""Keeps the cluster's orders for upkeep in one document, and this node's switch equal to it."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec
import trio

from cluster.base.errors import (
    ClusterError,
    ConfigError,
    OutcomeUnknownError,
    PreconditionError,
    UnavailableError,
)
from cluster.drives.background_switch import UpkeepOrders, UpkeepSwitch
from cluster.metadata.table import Table
from cluster.register.mutations import HeadIs
from cluster.register.records import Version

UPKEEP_DOCUMENT = b"upkeep"
_MAGIC = b"SCUP\x01"  # with the version of the format
_TRIES = 8
_RETRY_SECONDS = 1.0  # after a read that failed
_TELL_SECONDS = 2.0

_decoder = msgspec.msgpack.Decoder(UpkeepOrders)


class UpkeepControl:
    """Changes the orders, and follows changes of other nodes while `run` is running."""

    def __init__(
        self,
        table: Table,
        switch: UpkeepSwitch,
        notify: Callable[[Sequence[bytes]], Awaitable[None]],
        read_seconds: float,
    ) -> None:
        """`notify` tells the peers which documents have changed.

        `read_seconds`: between two reads of the document, in case that no peer told of a change.
        """
        self._table, self.switch, self._notify = table, switch, notify
        self._read_seconds = read_seconds
        self._outdated = trio.Event()

    async def run(self) -> None:
        """Read the document periodically, and at once after each change. Runs until cancelled."""
        while True:
            self._outdated = trio.Event()  # before the read: a change during it is read again
            pause = _RETRY_SECONDS
            with suppress(ClusterError):
                await self._read()
                pause = self._read_seconds
            with trio.move_on_after(pause):
                await self._outdated.wait()

    def invalidate(self, names: Sequence[bytes]) -> None:
        """Read the document again if it is among those that have changed."""
        if UPKEEP_DOCUMENT in names:
            self._outdated.set()

    async def change(self, change: Callable[[UpkeepOrders], UpkeepOrders]) -> UpkeepOrders:
        """Change the orders of the whole cluster. Peers that answer obey when this returns; the others, once they can.

        Raises QuorumError (nothing has changed), OutcomeUnknownError, ConfigError if another version wrote the
        orders.
        """
        for _ in range(_TRIES):
            orders, version = await self._read()
            wanted = change(orders)
            if wanted == orders:
                return orders
            stamp = None if version is None else version.stamp
            try:
                await self._table.write_document(
                    UPKEEP_DOCUMENT, encode_orders(wanted), expect=(HeadIs(stamp=stamp),)
                )
            except PreconditionError:
                continue  # another node has changed the orders
            except OutcomeUnknownError:
                await self._tell()
                raise
            self.switch.obey(wanted)
            await self._tell()
            return wanted
        raise UnavailableError("the orders for upkeep are being changed by others")

    async def _read(self) -> tuple[UpkeepOrders, Version | None]:
        found = await self._table.read_document(UPKEEP_DOCUMENT)
        orders = UpkeepOrders() if found is None else decode_orders(found[0])
        self.switch.obey(orders)
        return orders, None if found is None else found[1]

    async def _tell(self) -> None:
        self._outdated.set()
        with trio.move_on_after(_TELL_SECONDS):
            await self._notify([UPKEEP_DOCUMENT])


def encode_orders(orders: UpkeepOrders) -> bytes:
    """Encode the document."""
    return _MAGIC + msgspec.msgpack.encode(orders)


def decode_orders(data: bytes) -> UpkeepOrders:
    """Decode the document. Raises ConfigError."""
    try:
        if data.startswith(_MAGIC):
            return _decoder.decode(data[len(_MAGIC) :])
    except msgspec.MsgspecError as error:
        raise ConfigError(f"the orders for upkeep cannot be read: {error}") from error
    raise ConfigError("the orders for upkeep have a format that this program does not know")
