"""Reads the data of external versions from MinIO's files, and verifies it.

MinIO's own checksum is slow in Python, so the ETag does where it can. A small version is verified before its first
byte, and a larger one before its last block if all of it is read. For its ranges, see cli.minio.volume_import.ranges.
A plain file is not verified, because it has no checksum, and may have been edited since it got its ETag.
"""

import re
from collections.abc import Sequence
from contextlib import closing
from functools import partial

import attrs
import trio

from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.ranges import RangeVerifier, SummedData
from cli.minio.volume_import.records import is_original_of
from cli.minio.volume_import.running_etag import RunningETag
from cli.minio.volume_reader.data import PlainData, StripedData
from cli.minio.volume_reader.gaps import GAP_DATA
from cli.minio.volume_reader.versions import VolumeVersion
from cluster.base.errors import NotImportedError
from cluster.base.requesters import current_requester
from cluster.objects.context import StoreContext
from cluster.objects.model import Reader
from cluster.register.records import Version

MINIO_BLOCK_BYTES = 1 << 20
STRANDED = (
    "MinIO's files no longer have this version. If MinIO has replaced it, copy the new one from MinIO with an S3 "
    "client. Otherwise restore the files from a backup, or delete the version."
)


@attrs.frozen
class OriginalData:
    """Implements ExternalData."""

    _originals: Originals
    _context: StoreContext
    _ranges: RangeVerifier = attrs.field(init=False)

    @_ranges.default
    def _new_ranges(self) -> RangeVerifier:
        return RangeVerifier(self._originals, self._context.nursery)

    async def open(self, bucket: str, key: bytes, version: Version, span: range) -> Reader:
        """See ExternalData."""
        original = await self.find(bucket, key, version)
        if original is None:
            raise NotImportedError(STRANDED)
        reader = await self._verifying_reader(original, span)
        try:
            reader.give_back(list(await reader.next() or ()))
        except BaseException:
            reader.close()
            raise
        return reader

    async def _verifying_reader(self, original: VolumeVersion, span: range) -> OriginalReader:
        data = original.content.data
        new_reader = partial(OriginalReader, self._originals, self._context, span=span)
        if isinstance(data, PlainData) or original.size <= MINIO_BLOCK_BYTES:
            return new_reader(data, etag=original.etag)
        # The ETag of a replica may be that of other parts.
        if not re.fullmatch(f"[0-9a-f]{{32}}(-{len(data.part_sizes)})?", original.etag):
            return new_reader(data.with_checksums(), etag=None)
        if len(span) == original.size:
            return new_reader(data, etag=original.etag)
        return new_reader(await self._ranges.verified(data, original.etag, span), etag=None)

    async def find(self, bucket: str, key: bytes, version: Version) -> VolumeVersion | None:
        """Returns the original of an external version, if the volume has it. Raises UnavailableError."""
        volume_key = await self._originals.find(bucket, key.decode())
        for original in reversed(volume_key.history):
            if isinstance(original, VolumeVersion) and is_original_of(original, version):
                return original
        return None

    def read(self, original: VolumeVersion) -> OriginalReader:
        """Returns a reader for a whole version, which fails unless the ETag confirms it."""
        data = original.content.data
        span = range(original.size)
        return OriginalReader(self._originals, self._context, data, span, original.etag)

    async def read_carefully(self, original: VolumeVersion) -> OriginalReader:
        """Returns a reader for a whole version that MinIO's checksums confirm, which is slow. Raises CorruptError."""
        data = original.content.data
        if isinstance(data, StripedData):
            verify = partial(data.verified, original.etag, trio.from_thread.check_cancelled)
            data = await self._originals.run(verify)
        return OriginalReader(self._originals, self._context, data, range(original.size), None)


class OriginalReader:
    """A model.Reader that holds one block and no file. Without an `etag`, it leaves the verification to `data`.

    Each block is read by a task of its own, so that a caller with a short timeout still gets it in the end.
    """

    def __init__(
        self,
        originals: Originals,
        context: StoreContext,
        data: PlainData | StripedData | SummedData,
        span: range,
        etag: str | None,
    ) -> None:
        self._originals = originals
        self._pool = context.buffers
        self._nursery = context.nursery
        self._data = data
        self._etag = etag
        self._running = RunningETag(data.part_sizes)
        self._offset = span.start
        self._stop = span.stop
        self._size = sum(data.part_sizes)
        self._given: list[memoryview] = []
        self._unsent: list[memoryview] = []
        self._requester = current_requester()
        self._reserved = 0
        self._loaded: trio.Event | None = None  # while a block is being read
        self._scope = trio.CancelScope()
        self._error: Exception | None = None

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader."""
        self._pool.withdraw(self)
        if self._loaded is None and not self._unsent:
            self._release()
            if self._offset >= self._stop:
                return None
            size = min(self._size, MINIO_BLOCK_BYTES)
            await self._pool.reserve(self._requester, size)
            self._reserved = size
            self._loaded = trio.Event()
            self._scope = trio.CancelScope()
            self._nursery.start_soon(self._load, self._loaded)
        if self._loaded is not None:
            await self._loaded.wait()
        if self._error is not None:
            raise self._error
        self._given = self._unsent
        self._unsent = []
        self._loaded = None
        return self._given

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader."""
        self._unsent = unsent
        self._pool.offer(self, self._release)

    async def aclose(self) -> None:
        """See Reader."""
        self.close()

    def close(self) -> None:
        """Releases the block."""
        self._scope.cancel()
        self._pool.withdraw(self)
        self._release()

    def _release(self) -> None:
        self._offset -= sum(map(len, self._unsent))
        self._given.clear()
        self._pool.unreserve(self._requester, self._reserved)
        self._unsent = []
        self._reserved = 0

    async def _load(self, loaded: trio.Event) -> None:
        with self._scope:
            try:
                block = await self._originals.read(self._read_block)
                await self._check_etag()
                self._offset += len(block)
                self._unsent = [memoryview(block)]
            except Exception as error:  # noqa: BLE001 - the caller of `next` must get every error
                self._error = error
        loaded.set()

    def _read_block(self) -> bytes:
        """Returns the next bytes, up to the end of their block. It blocks. Raises GapError."""
        data = self._data
        is_hashed = False
        if self._etag is not None and isinstance(data, StripedData):
            if self._size <= MINIO_BLOCK_BYTES:
                data = data.verified(self._etag)
            else:  # a block that the pool has reclaimed is read twice
                is_hashed = (self._offset, self._stop) == (self._running.size, self._size)
        with closing(data.read(range(self._offset, self._stop))) as blocks:
            block = next(blocks)
        if is_hashed:
            self._running.update(block)
        return block

    async def _check_etag(self) -> None:
        data = self._data
        etag = self._etag
        if etag is not None and isinstance(data, StripedData) and self._running.contradicts(etag):
            # After `minio --no-compat`, the ETag of intact data is random, and looks like that of a one-part upload.
            verify = partial(data.verified, etag, trio.from_thread.check_cancelled)
            if not etag.endswith("-1") or await self._originals.run(verify) is not data:
                raise NotImportedError(GAP_DATA)
            self._etag = None
