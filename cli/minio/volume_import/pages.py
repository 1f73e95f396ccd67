"""Imports the keys that a page of a listing needs. The page itself comes from the store alone."""

import os
from collections.abc import Iterator

import attrs
from msgspec.structs import replace

from cli.minio.volume_import.keys import BucketImport
from cli.minio.volume_import.originals import BATCH_VERSIONS
from cli.minio.volume_reader.base import VolumeKey
from cli.minio.volume_reader.files import KeyRange
from cluster.objects.import_source import PageQuery
from cluster.objects.listing import position_after
from cluster.objects.model import Listing, VersionListing, is_page_due
from cluster.register.keys import end_of_prefix
from cluster.register.records import KeyState

AFTER_KEYS = b"\xff"  # sorts after all keys, which are UTF-8
_NAMES_AT_ONCE = 4000  # bounds the memory of a request


@attrs.define
class PageImport:
    """The keys of a query that have been imported.

    Attributes:
        frontier: All keys below it have their records, except within `prefixes`.
        prefixes: The common prefixes of which only as many keys were imported as it takes to show them, in order.
    """

    _keys: BucketImport
    _query: PageQuery
    frontier: bytes
    prefixes: list[bytes] = attrs.field(factory=list)

    async def advance(self) -> int:
        """Imports keys until they yield the query's limit of entries, or its deadline is reached.

        Returns the number of entries that they yield in a listing.
        """
        query = self._query
        walk = self._walk(self.frontier)
        entries = 0
        taken = 0
        while entries < query.limit and not is_page_due(entries, query.deadline):
            # The batches grow while they consist of deleted keys.
            size = min(max(query.limit, taken) - entries, BATCH_VERSIONS)
            batch = await self._keys.originals.take(walk, size)
            if not batch:
                self.frontier = AFTER_KEYS
                break
            records = await self._keys.import_batch(batch)
            taken += size
            for volume_key in batch:
                entries += await self._pass_key(volume_key.key.encode(), records[volume_key.key])
        return entries

    def cut[ListedPage: (Listing, VersionListing)](self, page: ListedPage) -> ListedPage | None:
        """Returns the part of a page that lacks no key, or None if clients have deleted what made it complete."""
        shown = {entry.key for entry in page.entries}
        bound = next((prefix for prefix in self.prefixes if prefix not in shown), self.frontier)
        if end_of_page(page) < bound or bound == AFTER_KEYS:
            return page
        count = sum(entry.key < bound for entry in page.entries)
        if not count:
            return None
        if isinstance(page, VersionListing):
            kept = page.entries[:count]
            skipped = tuple(key for key in page.skipped if key < kept[-1].key)
            return replace(page, entries=kept, resume=position_after(kept[-1]), skipped=skipped)
        return replace(page, entries=page.entries[:count], resume=bound)

    async def _pass_key(self, key: bytes, record: KeyState) -> int:
        """Moves the frontier past an imported key or its common prefix, and returns its number of entries."""
        query = self._query
        entries = len(record.versions) if query.has_versions else int(record.live is not None)
        prefix = self._find_common_prefix(key)
        if not prefix:
            self.frontier = key + b"\0"
            # An earlier page may have had all versions of the first key.
            return 0 if query.has_versions and key == query.start else entries
        if not entries:  # the key is deleted, so only a later one can make the prefix appear
            within = attrs.evolve(query, prefix=prefix, delimiter=b"", limit=1)
            entries = await PageImport(self._keys, within, key + b"\0").advance()
        if entries:
            self.prefixes.append(prefix)
        self.frontier = end_of_prefix(prefix) or AFTER_KEYS
        return 1 if entries else 0

    def _walk(self, start: bytes) -> Iterator[VolumeKey]:
        """Yields the keys from `start` on, but only the first of each common prefix. Each step blocks."""
        keys = KeyRange(_decode_bound(start), _decode_bound(self._query.prefix), _NAMES_AT_ONCE)
        for volume_key in self._keys.originals.walk(self._keys.bucket.name, keys):
            key = os.fsencode(volume_key.key)
            if volume_key.history and key >= start and key.startswith(self._query.prefix):
                yield volume_key
                if prefix := self._find_common_prefix(key):
                    start = end_of_prefix(prefix) or AFTER_KEYS
                    keys.start = max(keys.start, _decode_bound(start))

    def _find_common_prefix(self, key: bytes) -> bytes:
        delimiter = self._query.delimiter
        if not delimiter:
            return b""
        offset = key.find(delimiter, len(self._query.prefix))
        return b"" if offset < 0 else key[: offset + len(delimiter)]


def end_of_page(page: Listing | VersionListing) -> bytes:
    """Returns the key at which the next page begins."""
    if page.resume is None:
        return AFTER_KEYS
    return page.resume if isinstance(page.resume, bytes) else page.resume.key


def _decode_bound(bound: bytes) -> str:
    """Returns the longest prefix of a bound that is UTF-8. As a lower bound, it excludes no further key."""
    try:
        return bound.decode()
    except UnicodeDecodeError as error:
        return bound[: error.start].decode()
