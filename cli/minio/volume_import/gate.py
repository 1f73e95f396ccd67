"""Connects the object store of a process to MinIO's volumes, so that every request imports what it touches."""

from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import attrs

from cli.minio.volume_import.keys import BucketImport
from cli.minio.volume_import.originals import Originals
from cli.minio.volume_import.pages import AFTER_KEYS, PageImport, end_of_page
from cli.minio.volume_import.reading import OriginalData
from cluster.base.cache import MIB, SizedCache
from cluster.base.errors import StaleBucketError, UnavailableError
from cluster.objects.context import StoreContext
from cluster.objects.import_source import PageQuery
from cluster.objects.import_state import import_document
from cluster.objects.model import Bucket, Listing, VersionListing

_MAX_TRIES = 16  # retries are needed if clients delete the keys that were imported for a page


def connect_store(context: StoreContext, originals: Originals) -> None:
    """Lets a store reach what its layout says that only the volumes have."""
    stage = context.layout().import_stage
    context.imports.keys = _Gate(context, originals) if stage == "keys" else None
    context.imports.data = OriginalData(originals, context) if stage else None


class _Gate:
    """Implements PendingKeys, and takes itself out of the store when the sweep has ended."""

    def __init__(self, context: StoreContext, originals: Originals) -> None:
        self._context = context
        self._originals = originals
        self._document = import_document(context.registers)
        self._buckets: Mapping[str, bytes] | None = None
        # By bucket, prefix and start, the key below which a listing has imported all. Without it, a client that keeps
        # deleting the first page would make each listing walk over all that it has deleted.
        self._frontiers = SizedCache[tuple[str, bytes, bytes], bytes](MIB)

    async def import_key(self, bucket: Bucket, key: bytes) -> None:
        """Gives a key of MinIO's its record, unless it has one or the bucket needs no import."""
        if keys := await self._open(bucket):
            # If the bucket is gone, the operation itself finds that out.
            with suppress(StaleBucketError), self._context.wait_meter:
                await keys.import_key(key.decode(errors="replace"))

    async def import_page[ListedPage: (Listing, VersionListing)](
        self, bucket: Bucket, query: PageQuery, list_page: Callable[[], Awaitable[ListedPage]]
    ) -> ListedPage:
        """Returns a page of a listing that lacks no key of MinIO's, after importing those that it needs.

        `list_page` lists the page from the store alone. The *frontier* is the key below which all are imported.
        """
        keys = await self._open(bucket)
        if keys is None:
            return await list_page()
        listing = bucket.name, query.prefix, query.start
        start = max(query.start, query.prefix)
        frontier = max(start, self._frontiers.get(listing) or b"", await self._find_swept(bucket))
        if frontier > start:
            page = await list_page()
            if frontier == AFTER_KEYS or end_of_page(page) < frontier:
                return page
        for attempt in range(_MAX_TRIES):
            imported: PageImport = PageImport(
                keys, attrs.evolve(query, limit=query.limit + attempt), frontier
            )
            try:
                with self._context.wait_meter:
                    await imported.advance()
            except StaleBucketError:  # the listing itself finds out that the bucket is gone
                return await list_page()
            # A common prefix is imported only in part, so the frontier stops at the first of them.
            frontier = max(frontier, min([imported.frontier, *imported.prefixes]))
            self._frontiers.put(listing, frontier, len(query.prefix + query.start + frontier))
            complete = imported.cut(await list_page())
            if complete is not None:
                return complete
        raise UnavailableError("the keys are deleted faster than a page of them can be imported")

    async def _find_swept(self, bucket: Bucket) -> bytes:
        """Returns the key below which the sweep has imported all of a bucket."""
        position = (await self._document.read()).position
        if position.bucket == bucket.name:
            return position.key.encode()
        return AFTER_KEYS if position.bucket > bucket.name else b""

    async def _open(self, bucket: Bucket) -> BucketImport | None:
        """Returns the importer of a bucket, or None if all keys are imported or the import has not created it."""
        if self._context.layout().import_stage != "keys":
            self._context.imports.keys = None
            return None
        if self._buckets is None:
            self._buckets = (await self._document.read()).buckets
        if self._buckets.get(bucket.name) != bucket.bucket_id:
            return None
        return BucketImport(self._context, self._originals, bucket)
