"""Adds up the open uploads and the versions of a bucket by their directories."""

import heapq
from collections import Counter, defaultdict
from contextlib import suppress

import trio

from cluster.admin.api.search import (
    DirectoryUsage,
    GetDirectoryUsage,
    LargeObject,
    OldVersions,
    UsagePage,
)
from cluster.base.errors import NotFoundError
from cluster.base.supervision import run_for_each
from cluster.objects.model import Bucket, Objects, UploadInfo
from cluster.register.keys import MAX_PART_NUMBER
from ext.search.positions import (
    LISTED_ENTRIES,
    PAGE_SECONDS,
    ScanPosition,
    format_position,
    parse_position,
)

_MAX_DIRECTORIES = 1000  # after which a page begins no further listing
_LARGEST = 10
_LISTED_UPLOADS = 32  # the parts of each are a listing of their own
_UPLOADS_AT_ONCE = 4


class DirectoryScan:
    """One page of GetDirectoryUsage."""

    def __init__(self, objects: Objects, bucket: Bucket, request: GetDirectoryUsage) -> None:
        self._objects = objects
        self._bucket = bucket
        self._request = request
        self._prefix = request.prefix.encode()
        self._deadline = trio.current_time() + PAGE_SECONDS
        # For each directory, the fields of its DirectoryUsage.
        self._totals = defaultdict[bytes, Counter[str]](Counter)
        self._largest: list[tuple[int, bytes]] = []
        self._largest_old: list[tuple[int, bytes]] = []
        self._scanned = 0

    async def run(self) -> UsagePage:
        """Returns the page. Raises AdminError or ClusterError."""
        position: ScanPosition | None = parse_position(self._request.cursor)
        while position is not None and not self._is_full():
            if position.are_uploads_done:
                position = await self._add_versions(position)
            else:
                position = await self._add_uploads(position.key)
        return UsagePage(
            directories=[
                DirectoryUsage(prefix=directory.decode(), **totals)
                for directory, totals in self._totals.items()
            ],
            largest=[LargeObject(key.decode(), size) for size, key in self._largest],
            largest_old=tuple(OldVersions(key.decode(), size) for size, key in self._largest_old),
            scanned=self._scanned,
            cursor=format_position(position),
        )

    def _is_full(self) -> bool:
        return trio.current_time() >= self._deadline or len(self._totals) >= _MAX_DIRECTORIES

    async def _add_versions(self, position: ScanPosition) -> ScanPosition | None:
        listing = await self._objects.list_versions(
            self._bucket,
            prefix=self._prefix,
            delimiter=b"",
            start=position.among_versions,
            limit=LISTED_ENTRIES,
            deadline=self._deadline,
        )
        old_bytes = Counter({position.key: position.old_bytes})
        for entry in listing.entries:
            version = entry.version
            if version is None or version.delete_marker:
                continue
            totals = self._totals_of(entry.key)
            if entry.is_latest:
                totals["objects"] += 1
                totals["current_bytes"] += version.size
                self._largest.append((version.size, entry.key))
            else:
                totals["noncurrent_bytes"] += version.size
                old_bytes[entry.key] += version.size
        self._largest = heapq.nlargest(_LARGEST, self._largest)
        self._scanned += len(listing.entries)
        resume = listing.resume
        following = None
        if resume is not None:
            unfinished = old_bytes.pop(resume.key, 0)
            following = ScanPosition(
                resume.key, resume.behind, are_uploads_done=True, old_bytes=unfinished
            )
        self._largest_old += [(size, key) for key, size in old_bytes.items() if size]
        self._largest_old = heapq.nlargest(_LARGEST, self._largest_old)
        return following

    async def _add_uploads(self, start: bytes) -> ScanPosition | None:
        uploads, has_more = await self._objects.list_uploads(
            self._bucket, prefix=self._prefix, start=start, limit=_LISTED_UPLOADS
        )
        await run_for_each(uploads, self._add_parts, _UPLOADS_AT_ONCE)
        self._scanned += len(uploads)
        if has_more:
            return ScanPosition(uploads[-1].key + b"\0")
        return None if self._request.only_uploads else ScanPosition(are_uploads_done=True)

    async def _add_parts(self, info: UploadInfo) -> None:
        with suppress(NotFoundError):  # it has been completed or aborted meanwhile
            parts, _ = await self._objects.list_parts(
                self._bucket, info.key, info.upload.upload_id, after=0, limit=MAX_PART_NUMBER
            )
            self._totals_of(info.key)["upload_bytes"] += sum(listed.part.size for listed in parts)

    def _totals_of(self, key: bytes) -> Counter[str]:
        """Returns the totals of a key's directory, or of its ancestor at the requested depth."""
        *_, rest = key[len(self._prefix) :].split(b"/", self._request.depth)
        return self._totals[key[: len(key) - len(rest)]]
