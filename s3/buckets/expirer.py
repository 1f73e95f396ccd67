"""The daily scan that applies lifecycle rules, and aborts abandoned multipart uploads.

The scan also reviews which quotas apply to each bucket. While the node's clock is in doubt, only what is due by the
earliest possible date expires, and the scan is repeated when that date changes.

Each node scans a share of the buckets. It is safe for two nodes to scan the same bucket, because each deletion is
conditional on the exact version that was examined.
"""

from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from random import Random
from typing import NamedTuple

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.clock import MAX_SKEW_MS
from cluster.base.clock_history import ClockHistory
from cluster.base.clock_trust import ClockVerdict
from cluster.base.errors import ClusterError, NotFoundError, PreconditionError
from cluster.base.supervision import run_for_each, run_together
from cluster.feed.model import FeedBacklog
from cluster.objects.model import (
    NULL_VERSION,
    AttributesAre,
    Bucket,
    HeadIs,
    HeadIsNot,
    Objects,
    Version,
    version_text,
)
from s3.buckets.key_pages import KeyPages
from s3.buckets.lifecycle import (
    DAY_SECONDS,
    LifecycleRule,
    StoredVersion,
    expired_upload,
    expired_versions,
    facts_of,
    has_key_expired,
)
from s3.buckets.replication import (
    QUEUE_PREFIX,
    awaits_replication,
    may_wait_from_earlier_rules,
    read_replication_backlog,
)
from s3.buckets.settings import settings_of
from s3.objects.causes import CauseName, caused_by
from s3.objects.deletions import KeyDeleted
from s3.objects.lock import may_remove
from s3.objects.metadata import decode

_PAGE = 1000
_CLOCK_POLL_SECONDS = 5.0  # between checks of whether the clock is trusted again
_CONCURRENCY = 16  # concurrent deletions
_DELAY_FACTOR = 3  # seconds of delay for each second of work, to leave capacity for clients


class ObjectsExpired(msgspec.Struct, frozen=True, kw_only=True):
    """Event: expired versions or abandoned uploads were removed from a bucket."""

    bucket: str
    versions: int
    uploads: int


class ExpiryFailed(msgspec.Struct, frozen=True, kw_only=True):
    """Event: the scan of a bucket did not finish, or could not remove a key. The next scan tries again."""

    bucket: str  # empty if the buckets could not be listed, in which case the scan is retried soon
    reason: str


class _Expired(NamedTuple):
    """A version that a rule wants to remove."""

    key: bytes
    version: Version
    is_current: bool


class _ClockDoubtError(Exception):
    """The wall clock cannot be trusted to decide what has expired."""


@attrs.frozen(kw_only=True)
class ExpirySettings:
    """The settings of the expirer. An upload that no rule covers is aborted after `upload_days`; 0 disables that."""

    day_seconds: float = DAY_SECONDS  # shorter for tests
    upload_days: int = 7


class Expirer(msgspec.Struct, frozen=True, kw_only=True):
    """The background service that applies lifecycle rules.

    Attributes:
        now: Returns the wall clock, in seconds since 1970.
        clock_verdict: Returns how far `now` can be trusted.
        clock_history: Returns the history that translates the time of a ballot to a date.
        is_mine: Returns whether this node is responsible for a bucket.
        wait_running: Waits while background work is paused.
        backlog: Measures the queues of the change feed whose names have a prefix.
    """

    objects: Objects
    settings: ExpirySettings
    now: Callable[[], float]
    clock_verdict: Callable[[], ClockVerdict]
    clock_history: Callable[[], ClockHistory]
    is_mine: Callable[[Bucket], bool]
    wait_running: Callable[[], Awaitable[None]]
    backlog: Callable[[str], Awaitable[FeedBacklog]]
    emit: Callable[[object], None]
    rng: Random

    async def run(self) -> None:
        """Scans the buckets soon after the start, and then after each midnight (UTC), until it is cancelled."""
        day = self.settings.day_seconds
        await trio.sleep(day / 100 * self.rng.random())
        while True:
            ahead_ms = self.clock_verdict().ahead_ms
            try:
                if not await self.run_once():
                    ahead_ms = None  # any trust in the clock is then a reason to scan again
                until_next_scan = day - self.now() % day
            except ClusterError as error:  # no quorum now
                self.emit(ExpiryFailed(bucket="", reason=str(error)))
                until_next_scan = 0.0
            if ahead_ms == 0:
                await trio.sleep(until_next_scan)
            else:
                with trio.move_on_after(until_next_scan):  # quotas are still reviewed every day
                    await self._wait_for_less_doubt(ahead_ms)
            await trio.sleep(day / 100 * self.rng.random())

    async def run_once(self) -> bool:
        """Scans this node's buckets once. Returns False if some were skipped because the clock was not trusted.

        Raises ClusterError if the buckets cannot be listed.
        """
        is_done = True
        async for bucket in self.objects.iterate_buckets():
            if self.is_mine(bucket):
                try:
                    is_done &= await self._expire(bucket)
                    await self.wait_running()
                    await self.objects.review_quota(bucket)
                except NotFoundError:
                    continue  # the bucket was deleted
                except ClusterError as error:
                    self.emit(ExpiryFailed(bucket=bucket.name, reason=str(error)))
        return is_done

    async def _expire(self, bucket: Bucket) -> bool:
        """Removes what has expired in a bucket. Returns False if it stopped because the clock is not trusted."""
        try:
            versions = await self._expire_versions(bucket)
            uploads = await self._expire_uploads(bucket)
        except _ClockDoubtError as error:
            self.emit(ExpiryFailed(bucket=bucket.name, reason=str(error)))
            return False
        if versions or uploads:
            self.emit(ObjectsExpired(bucket=bucket.name, versions=versions, uploads=uploads))
        return True

    async def _wait_for_less_doubt(self, scanned_ahead_ms: int | None) -> None:
        """Waits until `ClockVerdict.ahead_ms` is less than during the last scan. Nothing announces that."""
        while True:
            ahead_ms = self.clock_verdict().ahead_ms
            if ahead_ms is not None and (scanned_ahead_ms is None or ahead_ms < scanned_ahead_ms):
                return
            await trio.sleep(_CLOCK_POLL_SECONDS)

    def _trusted_now(self) -> float:
        """Returns a time that has been reached, in seconds since 1970. Raises _ClockDoubtError if none is known."""
        wall_ms = int(self.now() * 1000)
        verdict = self.clock_verdict()
        if (earliest_ms := verdict.earliest_ms(wall_ms)) is None:
            raise _ClockDoubtError(verdict.doubt)
        return earliest_ms / 1000

    def _date_of(self, mtime_ms: int, hybrid_ms: int) -> float:
        """Estimates when a version or upload was written, in seconds since 1970.

        The modification time is used, unless the time of the ballot shows that the write is more recent. That happens
        if the wall clock was behind when it was written.
        """
        by_ballot_ms = self.clock_history().latest_date_ms(hybrid_ms)
        return (by_ballot_ms if by_ballot_ms > mtime_ms + MAX_SKEW_MS else mtime_ms) / 1000

    def _facts_of(self, versions: Sequence[Version]) -> list[StoredVersion]:
        """Returns what the rules need to know of the versions of a key, which are ordered newest first.

        An imported version is older than its ballot. Its sender has chosen its date, so its predecessor is noncurrent
        only from its arrival. The exception is a migrated predecessor, whose history is taken over as it was.
        """
        stored = []
        successor_arrived = 0.0
        for version in versions:
            arrived = self._date_of(version.mtime_ms, version.version_ballot.hlc)
            modified = version.mtime_ms / 1000 if version.is_imported else arrived
            is_migrated = version.is_imported and not version.is_replica
            kept_from = 0 if is_migrated else successor_arrived
            stored.append(replace(facts_of(version), modified=modified, kept_from=kept_from))
            successor_arrived = arrived
        return stored

    async def _read_again(self, bucket: Bucket) -> Bucket:
        """Returns the present record of a bucket. Raises NotFoundError if it was deleted.

        A scan can last, or be paused, for days. It must not go on applying a rule that the owner has taken back.
        """
        present = await self.objects.get_bucket(bucket.name)
        if present.bucket_id != bucket.bucket_id:
            raise NotFoundError("bucket", bucket.name)
        return present

    async def _expire_versions(self, bucket: Bucket) -> int:
        """Removes expired versions page by page, and returns their number."""
        rules = settings_of(bucket).lifecycle
        prefixes = [rule.prefix for rule in rules if rule.enabled and rule.expires_versions]
        removed = 0
        pages = KeyPages(self.objects, bucket, prefixes, skips_corrupt=True)
        while pages.has_more and rules:
            await self.wait_running()
            began = trio.current_time()
            keys = await pages.read()
            bucket = await self._read_again(bucket)
            rules = settings_of(bucket).lifecycle
            now = self._trusted_now()
            # Some rules remove a key with all its versions. The versions of all other keys expire one by one.
            whole = {
                key: versions
                for key, versions in keys
                if self._has_expired(rules, key, versions, now)
            }
            others = [(key, versions) for key, versions in keys if key not in whole]
            expired = await self._without_waiting(bucket, self._find_expired(rules, others, now))
            removed += await self._remove_all(bucket, expired)
            removed += await self._remove_keys(bucket, whole)
            await trio.sleep(_DELAY_FACTOR * (trio.current_time() - began))
        return removed

    def _has_expired(
        self, rules: Sequence[LifecycleRule], key: bytes, versions: Sequence[Version], now: float
    ) -> bool:
        """Returns whether a key is to be removed with all its versions, of which none may be locked."""
        if not any(rule.all_versions or rule.marker_days for rule in rules):
            return False
        (current,) = self._facts_of(versions[:1])
        if not has_key_expired(rules, key.decode(), current, now, self.settings.day_seconds):
            return False
        return all(_is_unlocked(version, now) for version in versions)

    async def _remove_keys(self, bucket: Bucket, keys: Mapping[bytes, Sequence[Version]]) -> int:
        """Removes all versions of these keys, and returns their number.

        The oldest go first, and a version that stays keeps the newer ones, so none ever becomes current again.
        """
        listed = [
            _Expired(key, version, is_current=False)
            for key, versions in keys.items()
            for version in versions
        ]
        replicated = await self._without_waiting(bucket, listed)
        ready = {(expired.key, expired.version.version_ballot) for expired in replicated}
        removed = 0

        async def remove(key: bytes) -> None:
            nonlocal removed
            unchanged = HeadIs(version_ballot=keys[key][0].version_ballot)
            for version in reversed(keys[key]):
                if (key, version.version_ballot) not in ready:
                    return
                version_id = version.version_id or NULL_VERSION
                if not await self._delete(bucket, key, version, unchanged, version_id):
                    return
                removed += 1

        await run_for_each(list(keys), remove, _CONCURRENCY)
        return removed

    def _find_expired(
        self,
        rules: Sequence[LifecycleRule],
        keys: Sequence[tuple[bytes, list[Version]]],
        now: float,
    ) -> list[_Expired]:
        """Returns the expired versions of these keys, except for those that Object Lock protects."""
        expired = []
        day_seconds = self.settings.day_seconds
        for key, versions in keys:
            stored = self._facts_of(versions)
            for index in expired_versions(rules, key.decode(), stored, now, day_seconds):
                is_current = index == 0
                # A lock does not protect the current version from expiring, since it only becomes noncurrent.
                if is_current or _is_unlocked(versions[index], now):
                    expired.append(_Expired(key, versions[index], is_current))
        return expired

    async def _without_waiting(self, bucket: Bucket, expired: Sequence[_Expired]) -> list[_Expired]:
        """Leaves out the versions that have yet to be replicated. All share one measurement of the queues."""
        measured: FeedBacklog | None = None

        async def backlog() -> FeedBacklog:
            nonlocal measured
            if measured is None:
                measured = await read_replication_backlog(
                    self.backlog, QUEUE_PREFIX + bucket.bucket_id.hex()
                )
            return measured

        ready = []
        for candidate in expired:
            if awaits_replication(bucket, candidate.key, candidate.version):
                continue
            if await may_wait_from_earlier_rules(bucket, candidate.key, candidate.version, backlog):
                continue
            ready.append(candidate)
        return ready

    async def _remove_all(self, bucket: Bucket, expired: Sequence[_Expired]) -> int:
        removed = 0
        waiting = iter(expired)

        async def work() -> None:
            nonlocal removed
            for key, version, is_current in waiting:
                if await self._remove(bucket, key, version, is_current=is_current):
                    removed += 1

        workers = min(_CONCURRENCY, len(expired))
        await run_together(*[work] * workers)
        return removed

    async def _remove(
        self, bucket: Bucket, key: bytes, version: Version, *, is_current: bool
    ) -> bool:
        """Deletes a version as a client would, and returns whether it did.

        The version stays if it has changed since it was listed.
        """
        version_id: bytes | None = version.version_id or NULL_VERSION
        condition = HeadIs if is_current else HeadIsNot
        head = condition(version_ballot=version.version_ballot)
        if is_current and not version.delete_marker:
            version_id = None  # in a versioned bucket, it becomes a noncurrent version
        return await self._delete(bucket, key, version, head, version_id)

    async def _delete(
        self,
        bucket: Bucket,
        key: bytes,
        version: Version,
        head: HeadIs | HeadIsNot,
        version_id: bytes | None,
    ) -> bool:
        same = AttributesAre(version_ballot=version.version_ballot, attributes=version.attributes)
        with self._passing_over(bucket, key), suppress(PreconditionError):
            await self.objects.delete(
                bucket, key, (same, head), version_id=version_id, cause=caused_by(CauseName.EXPIRY)
            )
            self.emit(
                KeyDeleted(
                    operation="Lifecycle",
                    bucket=bucket.name,
                    key=key.decode(),
                    version_id=None if version_id is None else version_text(version.version_id),
                )
            )
            return True
        return False

    @contextmanager
    def _passing_over(self, bucket: Bucket, key: bytes) -> Iterator[None]:
        """Reports the failure of one key, which would otherwise end every scan before the keys that follow it."""
        try:
            yield
        except NotFoundError:
            raise
        except ClusterError as error:
            self.emit(ExpiryFailed(bucket=bucket.name, reason=f"{key.decode()!r}: {error}"))

    async def _expire_uploads(self, bucket: Bucket) -> int:
        """Aborts abandoned multipart uploads, and returns their number."""
        removed = 0
        start = b""
        more = True
        while more:
            await self.wait_running()
            began = trio.current_time()
            uploads, more = await self.objects.list_uploads(
                bucket, prefix=b"", start=start, limit=_PAGE, skips_corrupt=True
            )
            rules = settings_of(await self._read_again(bucket)).lifecycle if uploads else ()
            for info in uploads:
                key = info.key.decode()
                now = self._trusted_now()
                begun = self._date_of(info.upload.mtime_ms, info.upload.created.hlc)
                day_seconds = self.settings.day_seconds
                if expired_upload(rules, key, begun, now, day_seconds, self.settings.upload_days):
                    # It may have been completed or aborted meanwhile.
                    with self._passing_over(bucket, info.key), suppress(NotFoundError):
                        await self.objects.abort_upload(bucket, info.key, info.upload.upload_id)
                        removed += 1
            if uploads:
                start = uploads[-1].key + b"\0"
            await trio.sleep(_DELAY_FACTOR * (trio.current_time() - began))
        return removed


def _is_unlocked(version: Version, now: float) -> bool:
    return may_remove(decode(version.attributes).lock, now, may_bypass=False)
