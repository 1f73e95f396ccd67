"""Removes what the lifecycle rules of buckets let expire, and multipart uploads that were given up. A daily round.

It also counts the buckets for which there is a quota.

Nothing expires while the node's clock is in doubt; the round is repeated when the clock is trusted again.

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
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.errors import ClusterError, NotFoundError, PreconditionError
from cluster.base.supervision import run_together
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
from s3.buckets.lifecycle import (
    DAY_SECONDS,
    LifecycleRule,
    expired_upload,
    expired_versions,
    facts_of,
)
from s3.buckets.settings import settings_of
from s3.objects.lock import may_remove
from s3.objects.metadata import decode

_PAGE = 1000
_DOUBT_SECONDS = 5.0  # between two checks whether the clock is trusted again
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


class _ClockDoubtError(Exception):
    """The clock cannot be trusted to say what has expired."""


@attrs.frozen(kw_only=True)
class ExpirySettings:
    """`upload_days`: after which an upload without a rule counts as given up; 0: never."""

    day_seconds: float = DAY_SECONDS  # shorter for tests
    upload_days: int = 7


class Expirer(msgspec.Struct, frozen=True, kw_only=True):
    """`run` it beside the server. `is_mine`: whether this node looks after the bucket.

    `clock_doubt`: why `now` cannot be trusted; empty: it can. `hybrid_ms`: the time of a ballot that is drawn now.
    """

    objects: Objects
    settings: ExpirySettings
    now: Callable[[], float]
    clock_doubt: Callable[[], str]
    hybrid_ms: Callable[[], int]
    is_mine: Callable[[Bucket], bool]
    wait_running: Callable[[], Awaitable[None]]  # until operators let upkeep run
    emit: Callable[[object], None]
    rng: Random

    async def run(self) -> None:
        """Look through all buckets soon after the start, and then after each midnight (UTC). Until cancelled."""
        day = self.settings.day_seconds
        await trio.sleep(day / 100 * self.rng.random())
        while True:
            is_done = True
            try:
                is_done = await self.run_once()
                left = day - self.now() % day
            except ClusterError as error:  # no quorum now
                self.emit(ExpiryFailed(bucket="", reason=str(error)))
                left = 0.0
            if is_done:
                await trio.sleep(left)
            else:
                with trio.move_on_after(left):  # quotas are still counted every day
                    await self._wait_for_trusted_clock()
            await trio.sleep(day / 100 * self.rng.random())

    async def run_once(self) -> bool:
        """Look through all buckets of this node; False: the clock was in doubt for some of them.

        Raises ClusterError where the buckets cannot be listed.
        """
        is_done = True
        for bucket in await self.objects.list_buckets():
            if self.is_mine(bucket):
                try:
                    is_done &= await self._expire(bucket)
                    await self.wait_running()
                    await self.objects.recount(bucket)
                except NotFoundError:
                    continue  # the bucket was deleted
                except ClusterError as error:
                    self.emit(ExpiryFailed(bucket=bucket.name, reason=str(error)))
        return is_done

    async def _expire(self, bucket: Bucket) -> bool:
        """Remove what has expired in a bucket; False: it stopped, because the clock is in doubt."""
        try:
            versions = await self._expire_versions(bucket, settings_of(bucket).lifecycle)
            uploads = await self._expire_uploads(bucket, settings_of(bucket).lifecycle)
        except _ClockDoubtError as error:
            self.emit(ExpiryFailed(bucket=bucket.name, reason=str(error)))
            return False
        if versions or uploads:
            self.emit(ObjectsExpired(bucket=bucket.name, versions=versions, uploads=uploads))
        return True

    async def _wait_for_trusted_clock(self) -> None:
        while self.clock_doubt():  # noqa: ASYNC110 - nothing announces that a clock was set
            await trio.sleep(_DOUBT_SECONDS)

    def _trusted_now(self) -> float:
        """Seconds since 1970. Raises _ClockDoubtError."""
        now = self.now()
        if doubt := self.clock_doubt():
            raise _ClockDoubtError(doubt)
        return now

    def _date_of(self, mtime_ms: int, hybrid_ms: int, now: float) -> float:
        """When something was written, in seconds since 1970, given its date and the time of its ballot.

        The date counts, unless the ballot shows that it is younger: then the clock was behind when it was written.
        """
        by_ballot_ms = now * 1000 - (self.hybrid_ms() - hybrid_ms)
        return (by_ballot_ms if by_ballot_ms > mtime_ms + MAX_SKEW_MS else mtime_ms) / 1000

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
            now = self._trusted_now()
            removed += await self._remove_all(bucket, self._find_expired(rules, whole, now))
            await trio.sleep(_REST * (trio.current_time() - began))
        return removed

    def _find_expired(
        self, rules: Sequence[LifecycleRule], entries: Sequence[VersionEntry], now: float
    ) -> list[tuple[bytes, Version, bool]]:
        """Finds the expired versions of some keys. True: it is the current one."""
        found = []
        for key, group in groupby(entries, key=lambda entry: entry.key):
            versions = [entry.version for entry in group if entry.version is not None]
            stored = [
                replace(facts_of(one), modified=self._date_of(one.mtime_ms, one.stamp.hlc, now))
                for one in versions
            ]
            places = expired_versions(rules, key.decode(), stored, now, self.settings.day_seconds)
            found += [
                (key, versions[place], place == 0)
                for place in places
                # A current version with a lock is not removed: it only becomes an old one.
                if not place
                or may_remove(decode(versions[place].attributes).lock, now, may_bypass=False)
            ]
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
                key, now = info.key.decode(), self._trusted_now()
                begun = self._date_of(info.upload.mtime_ms, info.upload.created.hlc, now)
                days, default = self.settings.day_seconds, self.settings.upload_days
                if expired_upload(rules, key, begun, now, days, default):
                    with suppress(NotFoundError):  # completed or aborted meanwhile
                        await self.objects.abort_upload(bucket, info.key, info.upload.upload_id)
                        removed += 1
            if uploads:
                start = uploads[-1].key + b"\0"
            await trio.sleep(_REST * (trio.current_time() - began))
        return removed
