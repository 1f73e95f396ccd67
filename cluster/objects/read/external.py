"""Reads a version whose data is still in the files of MinIO, and follows it if it moves to the drives meanwhile."""

from collections.abc import Awaitable, Callable
from functools import partial

import attrs

from cluster.base.errors import CorruptError, NotImportedError, UnavailableError
from cluster.objects.import_source import ExternalData
from cluster.objects.model import Object, Reader
from cluster.objects.part_index import PartIndex, index_parts
from cluster.objects.read.fallback import FallbackReader
from cluster.register.records import PartOutline, Version


@attrs.frozen
class ExternalObject:
    """An external version. Implements model.Object.

    `find_moved` returns the version if it is no longer external, and raises SupersededError if it no longer exists.
    """

    _data: ExternalData | None
    _bucket: str
    _key: bytes
    version: Version
    _find_moved: Callable[[], Awaitable[Object | None]]

    async def parts(self) -> PartIndex[PartOutline]:
        """See Object."""
        assert self.version.external is not None
        sizes = enumerate(self.version.external.part_sizes, 1)
        return index_parts([PartOutline(number, size, "", b"") for number, size in sizes])

    async def open(self, start: int, stop: int) -> Reader:
        """See Object. Raises NotImportedError for a gap."""
        external = self.version.external
        assert external is not None
        if external.gap or self._data is None:
            raise NotImportedError(external.gap or "Its files were lost before they were moved.")
        reopen = partial(self._open_moved, set(), stop)
        try:
            reader = await self._data.open(
                self._bucket, self._key, self.version, range(start, stop)
            )
        except UnavailableError, CorruptError:
            if (moved := await reopen(start)) is None:
                raise
            return moved
        return FallbackReader(reader, start, reopen)

    async def _open_moved(self, tried: set[int], stop: int, start: int) -> Reader | None:
        """Opens the bytes [start, stop) where they are now, or returns None if they have not left the files of MinIO.

        `tried` collects the offsets at which this has succeeded, so that a read which fails there again is not
        repeated.
        """
        if start in tried or (moved := await self._find_moved()) is None:
            return None
        reader = await moved.open(start, stop)
        tried.add(start)
        return reader
