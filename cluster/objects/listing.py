"""Lists the objects of a bucket, or all their versions, in byte order of the keys."""

import math
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice

import attrs

from cluster.base.ids import RowKey
from cluster.metadata.scan import Scanner, Span, is_page_due
from cluster.objects.context import StoreContext
from cluster.objects.model import (
    Bucket,
    Entry,
    Listing,
    VersionEntry,
    VersionListing,
    VersionPosition,
)
from cluster.objects.snapshots.reading import KeyInSnapshot
from cluster.objects.spill.listing import read_versions, versions_after
from cluster.objects.spill.registers import resolve_version
from cluster.register.keys import MAX_OBJECT_KEY, end_of, end_of_prefix, object_key, object_row
from cluster.register.records import KeyState, Version, decode_outline
from cluster.register.version_ids import ORDER_BYTES, is_unresolved

_PAGE_ROWS = 128  # keys per scan, each with all its versions
_OBJECT_ROWS = 1024  # keys per scan, if only one version of each is listed
_ROWS_PER_ENTRY = 16  # the most to scan for each entry that the previous scan has yielded


async def list_objects(
    context: StoreContext,
    bucket: Bucket,
    *,
    prefix: bytes,
    delimiter: bytes,
    start: bytes,
    limit: int,
    deadline: float = math.inf,
) -> Listing:
    """Lists a page of live keys. The drives roll keys up into common prefixes, unless a snapshot is listed."""
    if bucket.view is not None:
        page = _VersionPage(
            context, bucket, prefix, delimiter, VersionPosition(start), limit, only_current=True
        )
        return _as_objects(await page.fill(deadline, skips_corrupt=False))
    if len(delimiter) > MAX_OBJECT_KEY:  # no key contains it, and it does not fit into an RPC
        delimiter = b""
    low = object_row(bucket.bucket_id, max(start, prefix))
    first = object_row(bucket.bucket_id, prefix)
    stop = end_of(first)
    span = Span(
        start=low, stop=stop, bucket_epoch=bucket.epoch, delimiter=delimiter, prefix_len=len(first)
    )
    scanned, cursor = await Scanner(context.registers, deadline).scan(span, limit)
    entries = tuple(
        Entry(
            key=object_key(record.row),
            versions=decode_outline(record.encoded) if record.encoded else (),
        )
        for record in scanned
    )
    if cursor is None or cursor >= stop:
        return Listing(entries=entries, resume=None)
    return Listing(entries=entries, resume=object_key(cursor))


async def list_versions(
    context: StoreContext,
    bucket: Bucket,
    *,
    prefix: bytes,
    delimiter: bytes,
    start: VersionPosition,
    limit: int,
    skips_corrupt: bool = False,
    deadline: float = math.inf,
) -> VersionListing:
    """Lists a page of versions and delete markers, newest first within each key.

    Drives roll up only live keys, but this listing must also show a common prefix that holds nothing but delete
    markers. Keys are therefore rolled up here. If a page of rows ends inside a common prefix, the next page starts
    after that prefix. See Objects.list_versions for the arguments and errors.
    """
    page = _VersionPage(context, bucket, prefix, delimiter, start, limit)
    return await page.fill(deadline, skips_corrupt=skips_corrupt)


def _as_objects(listing: VersionListing) -> Listing:
    """Converts a page that has only current versions."""
    entries = tuple(
        Entry(key=entry.key, versions=() if entry.version is None else (entry.version,))
        for entry in listing.entries
    )
    resume = listing.resume
    if resume is None:
        return Listing(entries=entries, resume=None)
    is_behind_key = resume.behind is not None
    return Listing(entries=entries, resume=resume.key + b"\0" if is_behind_key else resume.key)


@attrs.define
class _VersionPage:
    """A page of `list_versions` that is being filled. It takes one entry beyond its limit, to show that more follow."""

    _context: StoreContext
    _bucket: Bucket
    _prefix: bytes
    _delimiter: bytes
    _start: VersionPosition
    _limit: int
    _only_current: bool = False  # it lists only the objects of a snapshot, and not their history
    entries: list[VersionEntry] = attrs.field(factory=list)
    # The first key after the common prefix that was listed last, or None if no key can follow it.
    after_prefix: bytes | None = b""

    async def fill(self, deadline: float, *, skips_corrupt: bool) -> VersionListing:
        """Scans the rows until the page is full or due, and returns it."""
        bucket = self._bucket
        limit = self._limit
        entries = self.entries
        stop = end_of(object_row(bucket.bucket_id, self._prefix))
        cursor: RowKey | None = object_row(bucket.bucket_id, max(self._start.key, self._prefix))
        scanner = Scanner(self._context.registers, deadline)
        most_rows = _OBJECT_ROWS if self._only_current else _PAGE_ROWS
        row_limit = min(_ROWS_PER_ENTRY if self._delimiter else most_rows, limit + 1)
        while cursor is not None and cursor < stop:
            if is_page_due(len(entries), deadline):
                return self._finish(scanner.skipped, has_more=True)
            span = Span(
                start=cursor, stop=stop, bucket_epoch=bucket.epoch, skips_corrupt=skips_corrupt
            )
            listed_before = len(entries)
            scanned, cursor = await scanner.scan(span, row_limit, only_live=False)
            for record in scanned:
                await self._add_key(object_key(record.row), record.state)
                if len(entries) > limit:
                    return self._finish(scanner.skipped, has_more=True)
            if self.after_prefix is None:
                break  # no key can follow the last common prefix
            if self.after_prefix and cursor is not None:
                cursor = max(cursor, object_row(bucket.bucket_id, self.after_prefix))
            # The next scan is only as long as this one was fruitful, because the rest of a large common prefix would be
            # read in vain. If it has yielded nothing, as with keys that have only uploads, the next one is longer.
            wanted = min(_ROWS_PER_ENTRY * (len(entries) - listed_before), limit + 1 - len(entries))
            row_limit = min(wanted or 4 * row_limit, most_rows)
        return self._finish(scanner.skipped, has_more=False)

    async def _add_key(self, key: bytes, state: KeyState | None) -> None:
        """Adds the versions of a key, or its common prefix if that is new. Keys must come in ascending order."""
        if state is None or self.after_prefix is None or key < self.after_prefix:
            return
        # The position of the first delimiter after the prefix, or -1.
        cut = key.find(self._delimiter, len(self._prefix)) if self._delimiter else -1
        if cut >= 0:
            if not await self._has_entries(key, state):
                return
            common_prefix = key[: cut + len(self._delimiter)]
            self.after_prefix = end_of_prefix(common_prefix)
            self.entries.append(VersionEntry(key=common_prefix))
            return
        behind = self._start.behind if key == self._start.key else None
        missing = self._limit + 1 - len(self.entries)
        self.entries.extend(islice(await self._list_entries(key, state, behind, missing), missing))

    async def _has_entries(self, key: bytes, state: KeyState) -> bool:
        if self._bucket.view is None:
            return bool(state.versions)
        return any(await self._list_entries(key, state, None, 1))

    async def _list_entries(
        self, key: bytes, state: KeyState, behind: bytes | None, count: int
    ) -> Iterable[VersionEntry]:
        """Returns at least `count` entries of a key that follow the position `behind`, or all if there are fewer."""
        context = self._context
        view = self._bucket.view
        if view is None:
            if not state.versions:
                return ()
            return await _entries(context, self._bucket, key, state, behind, count)
        ref = context.key_ref(self._bucket, key)
        shown = KeyInSnapshot(context.registers, ref, state, view.snapshot.generation)
        listed = await shown.list_versions(behind, 1 if self._only_current else count)
        newest = listed[:1] if behind is None else await shown.list_versions(None, 1)
        return [
            VersionEntry(
                key=key,
                version=found.version,
                is_latest=found.version.order == newest[0].version.order,
            )
            for found in listed
            if not (self._only_current and found.version.delete_marker)
        ]

    def _finish(self, corrupt_rows: Iterable[RowKey], *, has_more: bool) -> VersionListing:
        """Returns the page. It reports only those corrupt rows that the next page will not meet again."""
        entries = tuple(self.entries[: self._limit])
        resume = position_after(entries[-1]) if has_more else None
        corrupt_keys = map(object_key, sorted(corrupt_rows))
        skipped = tuple(key for key in corrupt_keys if resume is None or key < entries[-1].key)
        return VersionListing(entries=entries, resume=resume, skipped=skipped)


async def list_key_versions(
    context: StoreContext, bucket: Bucket, key: bytes, behind: bytes | None, count: int
) -> Sequence[Version]:
    """Returns up to `count` versions of one key, newest first, that are older than the order key `behind`."""
    ref = context.key_ref(bucket, key)
    state = (await context.registers.read(ref)).state
    if bucket.view is not None:
        shown = KeyInSnapshot(context.registers, ref, state, bucket.view.snapshot.generation)
        return [found.version for found in await shown.list_versions(behind, count)]
    _, versions = await read_versions(context.registers, ref, state, behind, count)
    return versions[:count]


async def _entries(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    state: KeyState,
    behind: bytes | None,
    count: int,
) -> Iterator[VersionEntry]:
    """Returns at least `count` versions of a key that follow the position `behind`, or all if there are fewer."""
    if behind and is_unresolved(behind):
        # The client has named a version by its foreign id. If the key lacks it, the listing starts at the newest.
        resolved = await resolve_version(context.registers, context.key_ref(bucket, key), behind)
        behind = resolved[:ORDER_BYTES] if resolved and resolved != behind else None
    current = state.versions[0].version_ballot
    versions = versions_after(state.versions, behind)
    if state.spilled is not None:
        ref = context.key_ref(bucket, key)
        current, versions = await read_versions(context.registers, ref, state, behind, count)
    return (
        VersionEntry(key=key, version=version, is_latest=version.version_ballot == current)
        for version in versions
    )


def position_after(last: VersionEntry) -> VersionPosition | None:
    """Returns the position after an entry, at which the next page starts, or None if nothing can follow it."""
    if last.version is None:
        end = end_of_prefix(last.key)
        return VersionPosition(end) if end is not None else None
    return VersionPosition(last.key, last.version.order)
