"""What a read returns to the S3 layer: one version of a key, and a stream of its bytes."""

from collections.abc import Sequence
from typing import Protocol

from cluster.objects.part_index import PartIndex
from cluster.register.records import PartOutline, Version

# Identifies the null version. cluster.register.version_ids describes the other ids.
NULL_VERSION = b""


class Reader(Protocol):
    """A stream over a byte range of one version. It returns only verified bytes (I13)."""

    async def next(self) -> Sequence[memoryview] | None:
        """Returns the next buffers, at most one chunk, or None at the end. The next call clears the returned list.

        Cancellation loses no data. Raises CorruptError or UnavailableError. If the caller has already sent bytes by
        then, it must abort the connection, so that the client cannot mistake the body for complete.
        """
        ...

    def give_back(self, unsent: list[memoryview]) -> None:
        """Hands back the buffers, possibly none, that the client cannot accept yet.

        `next` will return their bytes again. Until then, the memory may be reclaimed for other requests. The caller
        must therefore keep no reference to it, and should call `next` only when the client is ready.
        """
        ...

    async def aclose(self) -> None:
        """Releases the buffers. Idempotent."""
        ...


class Object(Protocol):
    """One version of a key, ready to be read."""

    @property
    def version(self) -> Version:
        """The version's metadata. It may lack the part list, which `parts` returns."""
        ...

    async def parts(self) -> PartIndex[PartOutline]:
        """Returns the part list, fetching it if necessary. Inline and empty objects have no parts."""
        ...

    async def open(self, start: int, stop: int) -> Reader:
        """Opens a reader for the bytes [start, stop) of the object, and verifies the first chunk.

        The range must lie within the object, and the caller must close the reader. Raises UnavailableError if too few
        shards can be read, and CorruptError if they do not match their digests.
        """
        ...
