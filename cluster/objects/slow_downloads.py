"""Tells the drives which bodies have a reader, which they cannot see while its client pauses."""

from collections.abc import Sequence
from contextlib import suppress
from typing import Protocol

import trio

from cluster.base.ids import DataId
from cluster.base.supervision import Background, Ticker
from cluster.drives.drive import Drive, DriveError

# A download is announced after one or two ticks, and then at the interval. The drives remember a read for five
# seconds, and an announcement for a minute.
_TICK_SECONDS = 1.5
_INTERVAL_SECONDS = 25.0


class WatchedDownload(Protocol):
    """A reader that has had to wait for its client."""

    def locate_body(self) -> tuple[DataId, Sequence[Drive]] | None:
        """Returns the body that it reads next, and its drives by position, or None if nothing is left to read."""
        ...


class SlowDownloads:
    """The downloads of one process that wait for their clients. Its task runs only while there are any."""

    def __init__(self, nursery: Background) -> None:
        self._nursery = nursery
        self._due: dict[WatchedDownload, float] = {}  # Trio times
        self._ticker = Ticker(nursery, _TICK_SECONDS, self._announce_due)

    def watch(self, download: WatchedDownload, now: float) -> None:
        """Announces a download regularly, until `forget` is called. It may be watched already."""
        self._due.setdefault(download, now + _TICK_SECONDS)
        self._ticker.start()

    def forget(self, download: WatchedDownload) -> None:
        """Ends the announcements of a download, if there are any."""
        self._due.pop(download, None)

    def _announce_due(self, now: float) -> bool:
        """Starts the announcements that are due, and returns whether the ticker must keep running."""
        for download, due in self._due.items():
            if due <= now:
                self._due[download] = now + _INTERVAL_SECONDS
                self._nursery.start_soon(_announce, download)
        return bool(self._due)


async def _announce(download: WatchedDownload) -> None:
    """Asks each drive about its shard of the body that a download reads, which the drive counts as a read."""
    if (located := download.locate_body()) is None:
        return
    body, drives = located

    async def tell(position: int) -> None:
        with suppress(DriveError):
            await drives[position].stat_shard(body, position)

    with trio.move_on_after(_INTERVAL_SECONDS):
        async with trio.open_nursery() as nursery:
            for position in range(len(drives)):
                nursery.start_soon(tell, position)
