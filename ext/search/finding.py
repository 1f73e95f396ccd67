"""Finds the keys that contain a text."""

from collections.abc import Sequence
from typing import NamedTuple

import trio

from cluster.admin.api.search import FindObjects, FoundObject, FoundPage
from cluster.base.folding import fold
from cluster.objects.model import Bucket, VersionOutline
from ext.search.positions import (
    LISTED_ENTRIES,
    PAGE_SECONDS,
    ScanPosition,
    format_position,
    parse_position,
)
from s3.objects.etags import codec_to_read
from s3.objects.metadata import size_of
from s3.request import Context

_MAX_MATCHES = 100


class _Key(NamedTuple):
    """A key with its newest version."""

    key: bytes
    version: VersionOutline
    is_deleted: bool = False


async def find_objects(context: Context, bucket: Bucket, request: FindObjects) -> FoundPage:
    """Returns the next page. It ends with the first listing that has a match. Raises AdminError, ClusterError."""
    deadline = trio.current_time() + PAGE_SECONDS
    start: bytes | None = parse_position(request.cursor).key
    text = fold(request.text)
    skipped = len(request.prefix)
    keys: list[_Key] = []
    matches: list[_Key] = []
    scanned = 0
    while start is not None and not matches and trio.current_time() < deadline:
        keys, start = await _list_keys(context, bucket, request, start, deadline)
        scanned += len(keys)
        matches = [found for found in keys if text in fold(found.key.decode()[skipped:])]
    if len(matches) > _MAX_MATCHES:
        start = matches[_MAX_MATCHES].key
        scanned -= sum(found.key >= start for found in keys)
    return FoundPage(
        objects=await _describe(context, bucket, matches[:_MAX_MATCHES]),
        scanned=scanned,
        cursor=format_position(None if start is None else ScanPosition(start)),
    )


async def _list_keys(
    context: Context, bucket: Bucket, request: FindObjects, start: bytes, deadline: float
) -> tuple[list[_Key], bytes | None]:
    """Returns the next keys, and where the listing continues."""
    prefix = request.prefix.encode()
    if not request.with_deleted:
        listing = await context.objects.list(
            bucket,
            prefix=prefix,
            delimiter=b"",
            start=start,
            limit=LISTED_ENTRIES,
            deadline=deadline,
        )
        return [_Key(entry.key, entry.versions[0]) for entry in listing.entries], listing.resume
    versions = await context.objects.list_versions(
        bucket,
        prefix=prefix,
        delimiter=b"",
        start=ScanPosition(start).among_versions,
        limit=LISTED_ENTRIES,
        deadline=deadline,
    )
    keys = [
        _Key(entry.key, entry.version, entry.version.delete_marker)
        for entry in versions.entries
        if entry.version is not None and entry.is_latest
    ]
    # The older versions of the last key are of no interest.
    return keys, None if versions.resume is None else versions.resume.key + b"\0"


async def _describe(context: Context, bucket: Bucket, keys: Sequence[_Key]) -> list[FoundObject]:
    codec = await codec_to_read(context, bucket, (found.version.etag for found in keys))
    return [
        FoundObject(
            key=key.decode(),
            size=None if is_deleted else size_of(version),
            etag=None if is_deleted else codec.for_client(key, version.etag),
            modified_ms=version.mtime_ms,
        )
        for key, version, is_deleted in keys
    ]
