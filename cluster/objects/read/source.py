"""Reads an object or a body as the source of a PUT, for server-side copies and for recoding."""

import msgspec

from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import Object, Reader
from cluster.objects.read.get import ReadyBytes, cut_piece, open_pieces
from cluster.register.records import Part


class ObjectSource(msgspec.Struct, frozen=True):
    """A Source over a byte range of an object. It holds buffers, so it must always be closed."""

    size_hint: int | None
    reader: Reader

    async def readinto(self, buffer: memoryview) -> int:
        """See Source. Between calls, the pool may reclaim the reader's buffers for other requests."""
        pieces = await self.reader.next()
        if pieces is None:
            return 0
        filled = 0
        unread = list(pieces)
        while unread and filled < len(buffer):
            taken = min(len(unread[0]), len(buffer) - filled)
            buffer[filled : filled + taken] = unread[0][:taken]
            filled += taken
            if taken < len(unread[0]):
                unread[0] = unread[0][taken:]
            else:
                del unread[0]
        self.reader.give_back(unread)
        return filled

    async def aclose(self) -> None:
        """Releases the buffers. Idempotent."""
        await self.reader.aclose()


async def object_source(source: Object, start: int = 0, stop: int | None = None) -> ObjectSource:
    """Opens a Source over the bytes [start, stop) of an object. The caller must close it.

    The first chunk is read at once, so this raises the errors of Object.open.
    """
    end = source.version.size if stop is None else stop
    return ObjectSource(end - start, await source.open(start, end))


async def body_source(context: StoreContext, ref: RegisterRef, part: Part) -> ObjectSource:
    """Opens a Source over the stored bytes of a part that has shards. Raises UnavailableError or CorruptError."""
    if not part.size:
        return ObjectSource(0, ReadyBytes(b""))
    pieces = [cut_piece(context, part, 0, part.size)]
    return ObjectSource(part.size, await open_pieces(context, ref, pieces, {}))
