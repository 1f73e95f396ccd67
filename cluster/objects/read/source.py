"""Reads an object as the source of a PUT: a server-side copy."""

import msgspec

from cluster.objects.model import Object, Reader


class ObjectSource(msgspec.Struct, frozen=True):
    """A Source over bytes of an object. Close it in every case: it holds buffers."""

    size_hint: int | None
    reader: Reader

    async def readinto(self, buffer: memoryview) -> int:
        """See Source.

        While the copy waits for a buffer to write into, other requests may take the buffers of its object.
        """
        pieces = await self.reader.next()
        if pieces is None:
            return 0
        filled, unread = 0, list(pieces)
        while unread and filled < len(buffer):
            taken = min(len(unread[0]), len(buffer) - filled)
            buffer[filled : filled + taken] = unread[0][:taken]
            filled += taken
            unread[:1] = [unread[0][taken:]] if taken < len(unread[0]) else []
        self.reader.give_back(unread)
        return filled

    async def aclose(self) -> None:
        """Gives the buffers back. Idempotent."""
        await self.reader.aclose()


async def object_source(source: Object, start: int = 0, stop: int | None = None) -> ObjectSource:
    """Opens a Source over bytes start..stop-1 of an object."""
    end = source.version.size if stop is None else stop
    return ObjectSource(end - start, await source.open(start, end))
