"""Stores the cluster's background settings in a system document, and keeps this node's switch in sync with it."""

from collections.abc import Awaitable, Callable, Sequence

import msgspec
import trio

from cluster.base.activity import ActivityWatch
from cluster.base.errors import (
    ClusterError,
    OutcomeUnknownError,
)
from cluster.base.wakeups import Wakeup, wait_for_any
from cluster.drives.throttle import (
    BACKGROUND_DOCUMENT,
    BACKGROUND_HEADER,
    BackgroundSettings,
    BackgroundSwitch,
)
from cluster.metadata.document import Document
from cluster.metadata.register_client import RegisterClient

_RETRY_SECONDS = 1.0  # after a read that failed
_NOTIFY_SECONDS = 2.0

_decoder = msgspec.msgpack.Decoder(BackgroundSettings)


class BackgroundControl:
    """Changes the background settings, and applies other nodes' changes while `run` is running."""

    def __init__(
        self,
        registers: RegisterClient,
        switch: BackgroundSwitch,
        notify: Callable[[Sequence[bytes]], Awaitable[None]],
        read_seconds: float,
    ) -> None:
        """Creates the control.

        `notify` reports changed documents to the peers. In case such a notification is lost, the document is also
        read `read_seconds` after any activity.
        """
        self._document = Document(
            registers, BACKGROUND_DOCUMENT, _decoder, BackgroundSettings(), BACKGROUND_HEADER
        )
        self.switch = switch
        self._notify = notify
        self._read_seconds = read_seconds
        self._outdated = Wakeup()

    async def run(self) -> None:
        """Reads the document immediately after each change, and a while after any activity. Runs until cancelled."""
        watch = ActivityWatch(self.switch.activity)

        async def wait_for_poll() -> None:
            await watch.rest()
            await trio.sleep(self._read_seconds)

        while True:
            try:
                self.switch.apply(await self._document.read())
            except ClusterError:
                await self._outdated.wait(_RETRY_SECONDS)
            else:
                await wait_for_any(self._outdated.wait, wait_for_poll)

    async def read(self) -> BackgroundSettings:
        """Returns the settings as a quorum has them. Raises ClusterError."""
        return await self._document.read()

    def invalidate(self, names: Sequence[bytes]) -> None:
        """Triggers another read if the document is among the changed documents `names`."""
        if BACKGROUND_DOCUMENT in names:
            self._outdated.set()

    async def change(
        self, change: Callable[[BackgroundSettings], BackgroundSettings]
    ) -> BackgroundSettings:
        """Changes the settings for the whole cluster, and notifies the peers. Unreachable peers catch up later.

        Raises:
            QuorumError: Nothing was changed.
            OutcomeUnknownError: The change may or may not have taken effect.
            ConfigError: The stored settings were written by an incompatible version.
        """
        try:
            settings = await self._document.update(change)
        except OutcomeUnknownError:
            await self._announce()
            raise
        self.switch.apply(settings)
        await self._announce()
        return settings

    async def _announce(self) -> None:
        self._outdated.set()
        with trio.move_on_after(_NOTIFY_SECONDS):
            await self._notify([BACKGROUND_DOCUMENT])
