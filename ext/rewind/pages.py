"""Plans or carries out the rewind of one page of keys. No state is kept between pages, so each can be repeated."""

import math
from collections.abc import Awaitable, Callable

import attrs
import trio
from msgspec.structs import replace

from cluster.admin.api.base import AdminError
from cluster.admin.api.rewind import RewindPage, RewoundKey, explain_gaps
from cluster.base.errors import ClusterError, NotFoundError, PreconditionError, StaleBucketError
from cluster.base.supervision import run_for_each
from cluster.objects.model import Absent, Bucket, HeadIs, Precondition
from ext.rewind.changes import ChangePage, KeyChange, is_written_after
from ext.rewind.permissions import authorize_change
from ext.rewind.restoring import Restoration
from ext.rewind.targets import RewindTarget, find_current
from s3.errors import S3Error
from s3.objects.causes import CauseName, caused_by
from s3.objects.deletions import KeyDeleted
from s3.objects.metadata import size_of
from s3.request import Context, S3Request
from s3.shares import wait_for_turn

_PAGE_SECONDS = 5.0  # after which a page begins no further key
_KEYS_AT_ONCE = 16
_KEYS_PER_TURN = 32  # that are compared before other requests may run
_MAX_WRITES = 4  # of one key, each of which a snapshot may interrupt
_WRITTEN_MEANWHILE = "a client has written it since the plan was made"

# Is awaited before the first write of a page, and returns the bucket as it is afterwards.
type Safeguard = Callable[[], Awaitable[Bucket]]


@attrs.define
class Rewinder:
    """The rewind of some keys of `bucket`, on behalf of the caller of `request`.

    Its methods take the last key of the previous page. They raise AdminError or ClusterError if the whole page fails.
    """

    context: Context
    request: S3Request
    bucket: Bucket
    target: RewindTarget
    _safeguarded: Bucket | None = attrs.field(init=False, default=None)
    _safeguarding: trio.Lock = attrs.field(init=False, factory=trio.Lock)

    async def plan(self, after: str) -> RewindPage:
        """Returns what `run` would do."""
        return await self._visit_page(await self.target.read_page(after), self._plan_key)

    async def run(
        self, after: str, planned: int, safeguard: Safeguard, *, accepts_gaps: bool = False
    ) -> RewindPage:
        """Changes the keys that differ, except for those that were written after the hybrid time `planned`.

        Raises AdminError if not all deletions are known, unless the caller `accepts_gaps`.
        """
        page = await self.target.read_page(after)
        if page.gaps and not accepts_gaps:
            raise AdminError(409, explain_gaps(page.gaps))
        return await self._visit_page(
            page, lambda change: self._rewind_key(change, planned, safeguard)
        )

    async def _visit_page(
        self, page: ChangePage, visit: Callable[[KeyChange], Awaitable[RewoundKey | None]]
    ) -> RewindPage:
        changes = page.changes
        results: list[RewoundKey] = []
        deadline = math.inf
        begun = 0

        async def visit_in_time(change: KeyChange) -> None:
            nonlocal begun, deadline
            if trio.current_time() > deadline:
                return
            deadline = min(deadline, trio.current_time() + _PAGE_SECONDS)
            begun += 1  # the keys begin in their order
            if begun % _KEYS_PER_TURN == 0:
                await wait_for_turn()
            if (result := await visit(change)) is not None:
                results.append(result)

        await run_for_each(changes, visit_in_time, _KEYS_AT_ONCE)
        unchanged = begun - len(results)
        last = changes[begun - 1].key if begun < len(changes) else page.last
        results += [
            RewoundKey(key.decode(), "none", problem=problem)
            for key, problem in page.problems.items()
            if last is None or key <= last
        ]
        results.sort(key=lambda result: result.key)
        return RewindPage(results, unchanged, None if last is None else last.decode(), page.gaps)

    async def _plan_key(self, change: KeyChange) -> RewoundKey | None:
        """Returns None for a key that has its earlier state."""
        if change.doubt:
            return _left_alone(change, change.doubt)
        if not change.differs:
            return _left_alone(change, change.shortfall) if change.shortfall else None
        wanted = change.wanted
        if wanted is not None and wanted.is_gap:
            return _left_alone(change, "its version of that time could not be imported from MinIO")
        try:
            await authorize_change(self.context, self.request, self.bucket, change)
        except (S3Error, ClusterError) as error:
            return _left_alone(change, _describe_failure(error))
        if wanted is None:
            return RewoundKey(change.key.decode(), "delete")
        return RewoundKey(change.key.decode(), "restore", size_of(wanted), change.shortfall)

    async def _rewind_key(
        self, change: KeyChange, planned: int, safeguard: Safeguard
    ) -> RewoundKey | None:
        result = await self._plan_key(change)
        if result is None or result.action == "none":
            return result
        if change.head is not None and is_written_after(change.head, planned):
            return _left_alone(change, _WRITTEN_MEANWHILE)
        async with self._safeguarding:
            self._safeguarded = self._safeguarded or await safeguard()
        try:
            await self._write_in_any_generation(self._safeguarded, change)
        except PreconditionError:
            # The page of an interrupted command may still have been at work.
            current = await find_current(self.context.objects, self.bucket, change.key)
            is_done = not attrs.evolve(change, head=current).differs
            return None if is_done else _left_alone(change, _WRITTEN_MEANWHILE)
        except (S3Error, ClusterError) as error:
            return _left_alone(change, _describe_failure(error))
        return result

    async def _write_in_any_generation(self, bucket: Bucket, change: KeyChange) -> None:
        """Raises S3Error unless the decisions that were based on the settings of the bucket still hold."""
        former = self.bucket
        for _ in range(_MAX_WRITES):
            is_same = (bucket.bucket_id, bucket.attributes) == (former.bucket_id, former.attributes)
            if not (is_same and bucket.versioning is former.versioning):
                break
            try:
                await self._write(bucket, change)
            except StaleBucketError:
                bucket = self._safeguarded = await self.context.objects.get_bucket(former.name)
            else:
                return
        raise S3Error("OperationAborted", "the settings of the bucket have changed meanwhile")

    async def _write(self, bucket: Bucket, change: KeyChange) -> None:
        # The store never renews a cached record by itself, so it cannot write after versioning was suspended.
        bucket = replace(bucket, is_cached=True)
        head = change.head
        unchanged: Precondition = (
            Absent() if head is None else HeadIs(version_ballot=head.version_ballot)
        )
        if change.wanted is None:
            cause = caused_by(CauseName.DELETE, self.request)
            await self.context.objects.delete(bucket, change.key, (unchanged,), cause=cause)
            self._report_deletion(change.key)
            return
        source = bucket if change.source.view is None else change.source
        cause = caused_by(CauseName.COPY, self.request)
        await Restoration(
            self.context, bucket, source, change.key, change.wanted, (unchanged,), cause
        ).store()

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


def _left_alone(change: KeyChange, problem: str) -> RewoundKey:
    return RewoundKey(change.key.decode(), "none", problem=problem)


def _describe_failure(error: S3Error | ClusterError) -> str:
    match error:
        case S3Error():
            return error.message
        case NotFoundError(kind="key" | "version"):
            return "its version of that time was deleted meanwhile"
    return str(error) or type(error).__name__
