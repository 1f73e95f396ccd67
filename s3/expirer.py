"""Removes what the lifecycle rules of buckets let expire, and multipart uploads that were given up. A daily round.

It also counts the buckets for which there is a quota.

Of several nodes each looks after some of the buckets. If two do the same one, nothing goes wrong: each deletion names
the version that was looked at, and does nothing to another.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from itertools import groupby
from random import Random

import attrs
import msgspec
import trio

from cluster.errors import ClusterError, NotFoundError, PreconditionError
from cluster.objects.model import (
    NULL_VERSION,
    AttributesAre,
    Bucket,
    HeadIs,
    HeadIsNot,
    Objects,
    Version,
    VersionEntry,
    VersionPlace,
)
from cluster.supervision import run_together
from s3.buckets.lifecycle import (
    DAY_SECONDS,
    LifecycleRule,
    expired_upload,
    expired_versions,
    facts_of,
)
from s3.buckets.settings import settings_of
from s3.object_lock import may_remove
from s3.object_meta import decode

_PAGE = 1000
_AT_A_TIME = 16  # deletions
_REST = 3  # seconds of rest for each second of work: clients come first


class ObjectsExpired(msgspec.Struct, frozen=True, kw_only=True):
    """Event: versions or uploads of a bucket were removed because their time was over."""

    bucket: str
    versions: int
    uploads: int


class ExpiryFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: a bucket could not be looked through to its end. The next round tries again."""

    bucket: str  # empty: the buckets could not even be listed, and the next round begins soon
    reason: str


@attrs.frozen(kw_only=True)
class ExpirySettings:
    """`upload_days`: after which an upload without a rule counts as given up; 0: never."""

    day_seconds: float = DAY_SECONDS  # shorter for tests
    upload_days: int = 7


class Expirer(msgspec.Struct, frozen=True, kw_only=True):
    """`run` it beside the server. `is_mine`: whether this node looks after the bucket."""

    objects: Objects
    settings: ExpirySettings
    now: Callable[[], float]
    is_mine: Callable[[Bucket], bool]
    wait_running: Callable[[], Awaitable[None]]  # until operators let upkeep run
    emit: Callable[[object], None]
    rng: Random

    async def run(self) -> None:
        """Look through all buckets soon after the start, and then after each midnight (UTC). Until cancelled."""
        day = self.settings.day_seconds
        await trio.sleep(day / 100 * self.rng.random())
        while True:
            try:
                await self.run_once()
                left = day - self.now() % day
            except ClusterError as error:  # no quorum now
                self.emit(ExpiryFailed(bucket="", reason=str(error)))
                left = 0.0
            await trio.sleep(left + day / 100 * self.rng.random())

    async def run_once(self) -> None:
        """Look through all buckets of this node. Raises ClusterError where these cannot be listed."""
        for bucket in await self.objects.list_buckets():
            if self.is_mine(bucket):
                try:
                    versions = await self._expire_versions(bucket, settings_of(bucket).lifecycle)
                    uploads = await self._expire_uploads(bucket, settings_of(bucket).lifecycle)
                    await self.wait_running()
                    await self.objects.recount(bucket)
                except NotFoundError:
                    continue  # the bucket was deleted
                except ClusterError as error:
                    self.emit(ExpiryFailed(bucket=bucket.name, reason=str(error)))
                    continue
                if versions or uploads:
                    self.emit(
                        ObjectsExpired(bucket=bucket.name, versions=versions, uploads=uploads)
                    )

    async def _expire_versions(self, bucket: Bucket, rules: Sequence[LifecycleRule]) -> int:
        """Remove expired versions page by page. Returns how many."""
        if not any(rule.enabled for rule in rules):
            return 0
        removed = 0
        entries: list[VersionEntry] = []
        place: VersionPlace | None = VersionPlace(b"")
        while place is not None:
            await self.wait_running()
            began = trio.current_time()
            page = await self.objects.list_versions(
                bucket, prefix=b"", delimiter=b"", start=place, limit=_PAGE
            )
            entries += page.entries
            place = page.resume
            # The versions of the last key may go on.
            last = entries[-1].key if place is not None else None
            whole = [entry for entry in entries if entry.key != last]
            entries = [entry for entry in entries if entry.key == last]
            removed += await self._remove_all(bucket, self._find_expired(rules, whole))
            await trio.sleep(_REST * (trio.current_time() - began))
        return removed

    def _find_expired(
        self, rules: Sequence[LifecycleRule], entries: Sequence[VersionEntry]
    ) -> list[tuple[bytes, Version, bool]]:
        """Finds the expired versions of some keys. True: it is the current one."""
        found = []
        for key, group in groupby(entries, key=lambda entry: entry.key):
            versions = [entry.version for entry in group if entry.version is not None]
            stored = [facts_of(version) for version in versions]
            places = expired_versions(
                rules, key.decode(), stored, self.now(), self.settings.day_seconds
            )
            found += [(key, versions[place], place == 0) for place in places]
        return found

    async def _remove_all(
        self, bucket: Bucket, doomed: Sequence[tuple[bytes, Version, bool]]
    ) -> int:
        removed, waiting = 0, iter(doomed)

        async def work() -> None:
            nonlocal removed
            for key, version, is_current in waiting:
                is_gone = await self._remove(bucket, key, version, is_current=is_current)
                removed += is_gone  # not in one step: others count meanwhile

        await run_together(*[work] * min(_AT_A_TIME, len(doomed)))
        return removed

    async def _remove(
        self, bucket: Bucket, key: bytes, version: Version, *, is_current: bool
    ) -> bool:
        """Remove a version as a client would, unless it has changed since it was looked at."""
        version_id: bytes | None = version.version_id or NULL_VERSION
        expect = (
            AttributesAre(stamp=version.stamp, attributes=version.attributes),
            HeadIs(stamp=version.stamp) if is_current else HeadIsNot(stamp=version.stamp),
        )
        if is_current and not version.delete_marker:
            version_id = None  # where versions are kept, it stays as an old one
        lock = decode(version.attributes).lock
        if version_id is not None and not may_remove(lock, self.now(), may_bypass=False):
            return False
        try:
            await self.objects.delete(bucket, key, expect, version_id=version_id)
        except PreconditionError:
            return False
        return True

    async def _expire_uploads(self, bucket: Bucket, rules: Sequence[LifecycleRule]) -> int:
        """Abort uploads that were given up. Returns how many."""
        removed, start, more = 0, b"", True
        while more:
            await self.wait_running()
            began = trio.current_time()
            uploads, more = await self.objects.list_uploads(
                bucket, prefix=b"", start=start, limit=_PAGE
            )
            for info in uploads:
                key, begun = info.key.decode(), info.upload.mtime_ms / 1000
                days, default = self.settings.day_seconds, self.settings.upload_days
                if expired_upload(rules, key, begun, self.now(), days, default):
                    with suppress(NotFoundError):  # completed or aborted meanwhile
                        await self.objects.abort_upload(bucket, info.key, info.upload.upload_id)
                        removed += 1
            if uploads:
                start = uploads[-1].key + b"\0"
            await trio.sleep(_REST * (trio.current_time() - began))
        return removed
