"""Plans or carries out the rewind of one page of keys. No state is kept between pages, so each can be repeated."""

import math
from collections.abc import Awaitable, Callable, Sequence

import attrs
import trio
from msgspec.structs import replace

from cluster.admin.api.base import AdminError
from cluster.admin.api.rewind import DeletedVersions, GetDeletedVersions, RewindPage, RewoundKey
from cluster.base.errors import (
    ClusterError,
    NotFoundError,
    PreconditionError,
    StaleBucketError,
)
from cluster.base.supervision import run_for_each
from cluster.objects.model import Bucket, HeadIs, Version, VersionListing, VersionPosition
from ext.rewind.dates import utc_text
from ext.rewind.permissions import authorize_change
from ext.rewind.restoring import Restoration
from ext.rewind.timeline import (
    DELETED_BY_ID,
    KeyTimeline,
    PointInTime,
    explain_impossible,
    is_overlapping,
)
from s3.buckets.history import find_horizons
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.objects.causes import CauseName, caused_by
from s3.objects.deletions import KeyDeleted
from s3.objects.metadata import size_of
from s3.request import Context, S3Request
from s3.shares import wait_for_turn

_PAGE_VERSIONS = 1000
_PAGE_SECONDS = 5.0  # after which a page begins no further key
_KEYS_AT_ONCE = 16
_KEYS_PER_TURN = 32  # that are compared before other requests may run
_WRITTEN_MEANWHILE = "a client has written it since the plan was made"
_LATER_TAGS = "its tags were replaced after that time, and the former ones are not kept"
_DAMAGED = "its metadata is damaged: see `storectl heal status`"

type FindDeleted = Callable[[GetDeletedVersions], Awaitable[DeletedVersions]]


@attrs.frozen
class _Page:
    """The keys up to `last`, or to the end if that is None. `problems` are those that cannot be compared."""

    timelines: list[KeyTimeline]
    problems: dict[bytes, str]
    last: bytes | None
    gaps: Sequence[str]


@attrs.frozen
class Rewinder:
    """The rewind of the keys with a prefix, on behalf of the caller of `request`. Use `open_rewinder`.

    Its methods take the last key of the previous page. They raise AdminError or ClusterError if the whole page fails.
    """

    context: Context
    request: S3Request
    point: PointInTime
    prefix: str
    find_deleted: FindDeleted

    async def plan(self, after: str) -> RewindPage:
        """Returns what `run` would do."""
        return await self._visit_page(after, self._plan_key)

    async def run(self, after: str, planned: int) -> RewindPage:
        """Changes the keys that differ, except for those that were written after the hybrid time `planned`."""
        return await self._visit_page(after, lambda timeline: self._rewind_key(timeline, planned))

    def list_notes(self) -> list[str]:
        """Returns the consequences that the list of keys does not show."""
        settings = settings_of(self.point.bucket)
        notes = []
        if self.point.precedes_bucket:
            notes.append(
                "That time precedes the copying of this bucket. Unless it was restored from a backup, what the other "
                "store had removed is unknown here."
            )
        lock = settings.lock
        if lock.mode:
            period = f"{lock.years}-year" if lock.years else f"{lock.days}-day"
            notes.append(f"Restored versions get the bucket's {period} {lock.mode} retention.")
        for rule in settings.lifecycle:
            if rule.enabled and rule.expires_versions and is_overlapping(rule.prefix, self.prefix):
                notes.append("Lifecycle rules apply to the restored and the replaced versions.")
                break
        return notes

    async def _visit_page(
        self, after: str, visit: Callable[[KeyTimeline], Awaitable[RewoundKey | None]]
    ) -> RewindPage:
        page = await self._read_page(after)
        timelines = page.timelines
        results: list[RewoundKey] = []
        deadline = math.inf
        begun = 0

        async def visit_in_time(timeline: KeyTimeline) -> None:
            nonlocal begun, deadline
            if trio.current_time() > deadline:
                return
            deadline = min(deadline, trio.current_time() + _PAGE_SECONDS)
            begun += 1  # the keys begin in their order
            if begun % _KEYS_PER_TURN == 0:
                await wait_for_turn()
            if (result := await visit(timeline)) is not None:
                results.append(result)

        await run_for_each(timelines, visit_in_time, _KEYS_AT_ONCE)
        unchanged = begun - len(results)
        last = timelines[begun - 1].key if begun < len(timelines) else page.last
        results += [
            RewoundKey(key.decode(), "none", problem=problem)
            for key, problem in page.problems.items()
            if last is None or key <= last
        ]
        results.sort(key=lambda result: result.key)
        return RewindPage(results, unchanged, None if last is None else last.decode(), page.gaps)

    async def _read_page(self, after: str) -> _Page:
        """Lists the next keys, and then asks which have lost versions, so that no earlier deletion is missed."""
        timelines, damaged, has_more = await self._list_keys(after)
        bucket = self.point.bucket
        deleted = await self.find_deleted(
            GetDeletedVersions(bucket.name, self.point.to_ms, bucket.created_ms, self.prefix, after)
        )
        orders = {key.encode(): order for key, order in deleted.orders.items()}
        for timeline in timelines:
            timeline.deleted_order = orders.pop(timeline.key, b"")
        last = timelines[-1].key if has_more else None
        if deleted.last is not None and (last is None or deleted.last.encode() < last):
            last = deleted.last.encode()
            timelines = [timeline for timeline in timelines if timeline.key <= last]
        problems = dict.fromkeys(orders, DELETED_BY_ID) | dict.fromkeys(damaged, _DAMAGED)
        return _Page(timelines, problems, last, deleted.gaps)

    async def _list_keys(self, after: str) -> tuple[list[KeyTimeline], list[bytes], bool]:
        """Returns the next keys, those among them that cannot be read, and whether more may follow."""
        position = VersionPosition(after.encode() + b"\0" if after else b"")
        timelines: list[KeyTimeline] = []
        damaged: list[bytes] = []
        while True:
            listing = await self._list_versions(position)
            if not (after or timelines):
                self._require_history(listing)
            damaged += listing.skipped
            for entry in listing.entries:
                assert entry.version is not None
                if not timelines or timelines[-1].key != entry.key:
                    timelines.append(KeyTimeline(self.point, entry.key, entry.version))
                timelines[-1].add(entry.version)
            if listing.resume is None:
                return timelines, damaged, False
            if timelines[-1].earlier is not None:
                return timelines, damaged, True
            if len(timelines) > 1:  # the next page begins with the key that is incomplete
                return timelines[:-1], damaged, True
            position = listing.resume

    async def _list_versions(self, position: VersionPosition) -> VersionListing:
        return await self.context.objects.list_versions(
            self.point.bucket,
            prefix=self.prefix.encode(),
            delimiter=b"",
            start=position,
            limit=_PAGE_VERSIONS,
            skips_corrupt=True,
        )

    def _require_history(self, first: VersionListing) -> None:
        """Refuses a time before the bucket's creation, unless its first versions show that it was migrated."""
        bucket = self.point.bucket
        is_migrated = any(entry.version and entry.version.is_imported for entry in first.entries)
        if self.point.precedes_bucket and not is_migrated:
            created = utc_text(bucket.created_ms)
            raise AdminError(
                409, f"bucket {bucket.name} has existed only since {created}. Choose a later time"
            )

    async def _plan_key(self, timeline: KeyTimeline) -> RewoundKey | None:
        """Returns None for a key that has its earlier state."""
        if doubt := timeline.find_doubt():
            return _left_alone(timeline, doubt)
        problem = _LATER_TAGS if timeline.has_later_tags else ""
        if not timeline.differs:
            return _left_alone(timeline, problem) if problem else None
        wanted = timeline.wanted
        if wanted is not None and wanted.is_gap:
            return _left_alone(
                timeline, "its version of that time could not be imported from MinIO"
            )
        try:
            await authorize_change(self.context, self.request, timeline)
        except (S3Error, ClusterError) as error:
            return _left_alone(timeline, _describe_failure(error))
        if wanted is None:
            return RewoundKey(timeline.key.decode(), "delete")
        return RewoundKey(timeline.key.decode(), "restore", size_of(wanted), problem)

    async def _rewind_key(self, timeline: KeyTimeline, planned: int) -> RewoundKey | None:
        change = await self._plan_key(timeline)
        if change is None or change.action == "none":
            return change
        if _is_written_after(timeline.head, planned):
            return _left_alone(timeline, _WRITTEN_MEANWHILE)
        try:
            try:
                await self._write(self.point.bucket, timeline)
            except StaleBucketError:
                await self._write(await self._read_bucket_again(), timeline)
        except PreconditionError:
            # The page of an interrupted command may still have been at work.
            is_done = await self._is_rewound_now(timeline)
            return None if is_done else _left_alone(timeline, _WRITTEN_MEANWHILE)
        except (S3Error, ClusterError) as error:
            return _left_alone(timeline, _describe_failure(error))
        return change

    async def _is_rewound_now(self, timeline: KeyTimeline) -> bool:
        try:
            current = await self.context.objects.get(self.point.bucket, timeline.key)
        except NotFoundError:
            return timeline.wanted is None
        return not attrs.evolve(timeline, head=current.version).differs

    async def _write(self, bucket: Bucket, timeline: KeyTimeline) -> None:
        # The store never renews a cached record by itself, so it cannot write after versioning was suspended.
        bucket = replace(bucket, is_cached=True)
        expect = (HeadIs(version_ballot=timeline.head.version_ballot),)
        wanted = timeline.wanted
        if wanted is None:
            cause = caused_by(CauseName.DELETE, self.request)
            await self.context.objects.delete(bucket, timeline.key, expect, cause=cause)
            self._report_deletion(timeline.key)
        else:
            cause = caused_by(CauseName.COPY, self.request)
            await Restoration(self.context, bucket, timeline.key, wanted, expect, cause).store()

    def _report_deletion(self, key: bytes) -> None:
        request = self.request
        identity = request.identity
        self.context.emit(
            KeyDeleted(
                operation="RewindBucket",
                bucket=request.bucket,
                key=key.decode(),
                request_id=request.request_id,
                remote=request.head.remote,
                account=identity.owner,
                user=(identity.actor or identity).user or None,
                access_key=identity.access_key or None,
            )
        )

    async def _read_bucket_again(self) -> Bucket:
        """Raises S3Error unless the decisions that were based on the former record still hold."""
        former = self.point.bucket
        bucket = await self.context.objects.get_bucket(former.name)
        is_same = (bucket.bucket_id, bucket.attributes) == (former.bucket_id, former.attributes)
        if not (is_same and bucket.names_versions):
            raise S3Error("OperationAborted", "the settings of the bucket have changed meanwhile")
        return bucket


async def open_rewinder(
    context: Context,
    request: S3Request,
    prefix: str,
    to_ms: int,
    date_of_hybrid: Callable[[int], int],
    find_deleted: FindDeleted,
) -> Rewinder:
    """Returns the rewind of the request's bucket. Raises AdminError (409) if its state at `to_ms` cannot be known."""
    bucket = await request.access.bucket(request.bucket)
    now = context.now()
    horizons = find_horizons(settings_of(bucket), now, context.day_seconds)
    point = PointInTime(
        bucket=bucket,
        to_ms=to_ms,
        now_ms=int(now * 1000),
        horizons=[horizon for horizon in horizons if horizon.time_ms > to_ms],
        date_of_hybrid=date_of_hybrid,
    )
    if refusal := explain_impossible(point, prefix):
        raise AdminError(409, refusal)
    return Rewinder(context, request, point, prefix, find_deleted)


def _is_written_after(version: Version, hybrid_ms: int) -> bool:
    """An import in place commits a version only when its key is first touched, so its ballot says nothing."""
    return version.version_ballot.hlc > hybrid_ms and not version.is_imported_in_place


def _left_alone(timeline: KeyTimeline, problem: str) -> RewoundKey:
    return RewoundKey(timeline.key.decode(), "none", problem=problem)


def _describe_failure(error: S3Error | ClusterError) -> str:
    match error:
        case S3Error():
            return error.message
        case NotFoundError(kind="key" | "version"):
            return "its version of that time was deleted meanwhile"
    return str(error) or type(error).__name__
