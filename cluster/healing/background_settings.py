"""Keeps the cluster's settings of background work in one document, and this node's switch equal to it."""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress

import msgspec
import trio

from cluster.base.errors import (
    ClusterError,
    OutcomeUnknownError,
)
from cluster.drives.throttle import BackgroundSettings, BackgroundSwitch
from cluster.metadata.document import Document
from cluster.metadata.table import Table

BACKGROUND_DOCUMENT = b"background"
_MAGIC = b"SCUP\x01"  # with the version of the format
_RETRY_SECONDS = 1.0  # after a read that failed
_TELL_SECONDS = 2.0

_decoder = msgspec.msgpack.Decoder(BackgroundSettings)


class BackgroundControl:
    """Changes the settings, and follows changes of other nodes while `run` is running."""

    def __init__(
        self,
        table: Table,
        switch: BackgroundSwitch,
        notify: Callable[[Sequence[bytes]], Awaitable[None]],
        read_seconds: float,
    ) -> None:
        """`notify` tells the peers which documents have changed.

        `read_seconds`: between two reads of the document, in case that no peer told of a change.
        """
        self._document = Document(
            table, BACKGROUND_DOCUMENT, _decoder, BackgroundSettings(), _MAGIC
        )
        self.switch, self._notify = switch, notify
        self._read_seconds = read_seconds
        self._outdated = trio.Event()

    async def run(self) -> None:
        """Read the document periodically, and at once after each change. Runs until cancelled."""
        while True:
            self._outdated = trio.Event()  # before the read: a change during it is read again
            pause = _RETRY_SECONDS
            with suppress(ClusterError):
                self.switch.apply(await self._document.read())
                pause = self._read_seconds
            with trio.move_on_after(pause):
                await self._outdated.wait()

    def invalidate(self, names: Sequence[bytes]) -> None:
        """Read the document again if it is among those that have changed."""
        if BACKGROUND_DOCUMENT in names:
            self._outdated.set()

    async def change(
        self, change: Callable[[BackgroundSettings], BackgroundSettings]
    ) -> BackgroundSettings:
        """Change the settings of the whole cluster. Peers that answer obey when this returns; the others, once they can.

        Raises QuorumError (nothing has changed), OutcomeUnknownError, ConfigError if another version wrote the
        settings.
        """
        try:
            settings = await self._document.update(change)
        except OutcomeUnknownError:
            await self._tell()
            raise
        self.switch.apply(settings)
        await self._tell()
        return settings

    async def _tell(self) -> None:
        self._outdated.set()
        with trio.move_on_after(_TELL_SECONDS):
            await self._notify([BACKGROUND_DOCUMENT])
