"""The object store of a process, which implements every operation that the S3 layer calls."""

import math
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Concatenate

from msgspec.structs import replace

from cluster.base.clock import HybridClock
from cluster.base.errors import ClusterError, NotEmptyError, UnavailableError
from cluster.base.ids import NodeId, PartitionId, UploadId
from cluster.base.runtime import Runtime
from cluster.base.supervision import Background, run_for_each
from cluster.drives.drive import Drive
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.usage import read_usage
from cluster.objects import multipart
from cluster.objects.admission import UploadBudgets
from cluster.objects.buckets.catalog import BUCKETS_AT_ONCE, Buckets
from cluster.objects.buckets.iterator import BucketIterator
from cluster.objects.buffers import BufferPool
from cluster.objects.context import StoreContext
from cluster.objects.full_drives import FullDrives
from cluster.objects.hedging import ReadTimes
from cluster.objects.import_source import PageQuery
from cluster.objects.listing import list_key_versions, list_objects, list_versions
from cluster.objects.model import (
    Bucket,
    BucketSummary,
    Imported,
    Listing,
    Object,
    PartChoice,
    PartInfo,
    PutRequest,
    Quota,
    SummarizeParts,
    UploadInfo,
    Versioning,
    VersionListing,
    VersionPosition,
)
from cluster.objects.quotas.earlier_parts import count_earlier_parts
from cluster.objects.quotas.enforcement import Quotas
from cluster.objects.quotas.ledger import Ledger
from cluster.objects.read.get import choose_version, find_object
from cluster.objects.record_cache import RecordCache
from cluster.objects.settings import ObjectSettings
from cluster.objects.slow_downloads import SlowDownloads
from cluster.objects.stop_notices import StopNotices
from cluster.objects.write.attributes import (
    change_attributes,
    choose_by_order,
    overwrite_attributes,
)
from cluster.objects.write.delete import delete_key
from cluster.objects.write.put import put_body, require_preconditions
from cluster.objects.write.target_choice import TargetChoice
from cluster.objects.write_counts import WriteCounters, WriteCounts
from cluster.objects.write_monitor import WriteMonitor
from cluster.register.changes import NO_CAUSE, Cause, Resubscribe
from cluster.register.counts import Counts
from cluster.register.mutations import Precondition
from cluster.register.records import Part, Upload, Version


class ObjectStore:
    """The implementation of `Objects`, which documents the operations. `nursery` must outlive all requests."""

    def __init__(
        self,
        *,
        registers: RegisterClient,
        drives_of: Callable[[PartitionId], Sequence[Drive]],
        layout: Callable[[], Layout],
        clock: HybridClock,
        runtime: Runtime,
        node_id: NodeId,
        nursery: Background,
        settings: ObjectSettings | None = None,
        writes: WriteCounts | None = None,
    ) -> None:
        settings = settings if settings is not None else ObjectSettings()

        def counters_of(ref: RegisterRef) -> WriteCounters | None:
            return None if writes is None else writes.read(layout(), ref.row)

        records = RecordCache(registers.read, settings.record_cache_bytes, counters_of)
        self._buckets = Buckets(registers, runtime, layout, records)
        buffers = BufferPool(settings.buffer_budget, nursery)
        self.context = StoreContext(
            registers=registers,
            drives_of=drives_of,
            layout=layout,
            clock=clock,
            runtime=runtime,
            started_ms=runtime.wall_ms(),
            node_id=node_id,
            nursery=nursery,
            settings=settings,
            buckets=self._buckets,
            buffers=buffers,
            read_times=ReadTimes(
                registers.slow_drives, settings.hedge_share, settings.hedge_min_seconds
            ),
            uploads=UploadBudgets(buffers),
            slow_downloads=SlowDownloads(nursery),
            write_monitor=WriteMonitor(
                nursery, runtime.emit, registers.slow_drives, settings.lag_seconds
            ),
            full_drives=FullDrives(),
            records=records,
            quotas=Quotas(registers),
            stop_notices=StopNotices(),
        )

    def check_put(self, partition: PartitionId) -> None:
        """Raises StorageFullError or UnavailableError if a PUT to this partition would fail now."""
        members_of = self.context.registers.members_of
        # A PUT also needs the record of its bucket, which is a system register.
        for members in (members_of(SYSTEM), members_of(partition)):
            if members.electorate.cannot_accept(members.unable()):
                raise UnavailableError("too few drives are available for a write quorum")
        members_of(partition).require_free_space()
        TargetChoice(self.context, partition).first()

    def drop_caches(self) -> None:
        """Frees the cached records and the unused buffers."""
        self.context.records.clear()
        self.context.buffers.drop_free_buffers()

    async def _run[**P, T](
        self,
        operation: Callable[Concatenate[StoreContext, Bucket, bytes, P], Awaitable[T]],
        bucket: Bucket,
        key: bytes,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Runs an operation on a key, like `_run_in_bucket`.

        While a volume of MinIO is being imported in place, the key is first imported from there.
        """
        if (pending := self.context.imports.keys) is not None:
            await pending.import_key(bucket, key)
        return await self._run_in_bucket(operation, bucket, key, *args, **kwargs)

    async def _run_in_bucket[**P, T](
        self,
        operation: Callable[Concatenate[StoreContext, Bucket, P], Awaitable[T]],
        bucket: Bucket,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Calls `operation(context, bucket, ...)`, and again with the current bucket if the drives find it outdated."""
        await self.context.wait_meter.note_request()
        with self.context.wait_meter:
            return await self._buckets.retry_after_fence(
                bucket, lambda current: operation(self.context, current, *args, **kwargs)
            )

    # -- buckets

    async def create_bucket(
        self,
        name: str,
        owner: str,
        attributes: bytes,
        versioning: Versioning = Versioning.UNVERSIONED,
        quota: Quota | None = None,
        creator: str = "",
    ) -> Bucket:
        """See Objects."""
        bucket = await self._buckets.create(name, owner, attributes, versioning, quota, creator)
        if quota is not None:
            await self.context.quotas.begin(owner, [bucket])
        return bucket

    async def first_quota(self, owner: str, creator: str) -> Quota | None:
        """Returns the quota for a new bucket, which is unlimited if it must be counted, and else None. See Objects."""
        ledger = await self.context.quotas.read(owner)
        return Quota() if ledger.counts_for(creator) else None

    def require_space_for_buckets(self) -> None:
        """See Objects."""
        self._buckets.require_free_space()

    async def get_bucket(self, name: str) -> Bucket:
        """See Objects."""
        return await self._buckets.get(name)

    def known_bucket(self, name: str) -> Bucket | None:
        """See Objects."""
        return self._buckets.find_known(name)

    def cached_bucket(self, name: str) -> Bucket | None:
        """See Objects."""
        return self._buckets.find_cached(name)

    async def list_buckets(
        self, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
    ) -> Sequence[BucketSummary]:
        """See Objects."""
        return await self._buckets.list(prefix=prefix, after=after, limit=limit)

    def iterate_buckets(self) -> AsyncIterator[Bucket]:
        """See Objects."""
        return BucketIterator(self._buckets.read_page)

    async def usage(self, buckets: Sequence[BucketSummary]) -> Sequence[Counts]:
        """Returns what each of these distinct buckets holds, without a scan. Raises QuorumError."""
        return await read_usage(self.context.registers, [bucket.bucket_id for bucket in buckets])

    async def delete_bucket(self, bucket: Bucket) -> None:
        """See Objects."""
        if self.context.imports.keys is not None:  # an empty listing has imported all keys
            first = await self.list_versions(
                bucket, prefix=b"", delimiter=b"", start=VersionPosition(b""), limit=1
            )
            if first.entries:
                raise NotEmptyError(f"bucket {bucket.name} is not empty")
        await self._buckets.delete(bucket)
        if bucket.quota is not None:
            await self.context.quotas.forget(bucket.owner, [bucket])

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        """See Objects."""
        return await self._buckets.set_versioning(bucket, versioning)

    async def change_bucket(
        self,
        bucket: Bucket,
        change: Callable[[bytes], bytes],
        resubscribe: Resubscribe | None = None,
    ) -> Bucket:
        """See Objects."""
        return await self._buckets.change_attributes(bucket, change, resubscribe)

    async def set_quota(self, name: str, quota: Quota) -> None:
        """Sets the quota of a bucket. Raises NotFoundError("bucket"), UnavailableError."""
        bucket = await self.get_bucket(name)
        # Without a limit of its own, the bucket may still count towards the quota of its account or its creator.
        fallback = await self.first_quota(bucket.owner, bucket.creator)
        await self._set_quotas([bucket], quota or fallback)

    async def set_account_quota(self, owner: str, quota: Quota) -> None:
        """Sets the combined quota of an account's buckets. Raises UnavailableError."""
        await self._change_ledger(owner, lambda ledger: replace(ledger, quota=quota))

    async def set_user_quota(self, owner: str, user: str, quota: Quota) -> None:
        """Sets the combined quota of the buckets that a user has created. Raises UnavailableError."""
        await self._change_ledger(owner, lambda ledger: ledger.with_user_quota(user, quota))

    async def _change_ledger(self, owner: str, change: Callable[[Ledger], Ledger]) -> None:
        """Changes the quotas in a ledger, then starts or stops enforcing them in the affected buckets.

        These are the account's buckets without a limit of their own. In their records, the unlimited `Quota()` means
        that they count towards the quota of their account or creator, and None means that they are not counted at all.
        """
        ledger = await self.context.quotas.change(owner, change)
        unlimited = [
            bucket
            for bucket in await self.list_buckets()
            if bucket.owner == owner and not bucket.quota
        ]
        to_count = [
            bucket
            for bucket in unlimited
            if bucket.quota is None and ledger.counts_for(bucket.creator)
        ]
        await self._set_quotas(to_count, Quota())
        to_stop_counting = [
            bucket
            for bucket in unlimited
            if bucket.quota is not None and not ledger.counts_for(bucket.creator)
        ]
        await self._set_quotas(to_stop_counting, None)

    async def _set_quotas(self, buckets: Sequence[BucketSummary], quota: Quota | None) -> None:
        """Sets the quota of some buckets of one account, or stops counting them if it is None.

        A bucket enters the ledger before it is counted, and leaves it only afterwards. The parts that its open uploads
        hold already are counted in the background.
        """
        if not buckets:
            return
        quotas = self.context.quotas
        owner = buckets[0].owner
        if quota is not None:
            await quotas.begin(owner, buckets)
        await run_for_each(buckets, partial(self._buckets.set_quota, quota=quota), BUCKETS_AT_ONCE)
        if quota is None:
            await quotas.forget(owner, buckets)
            return

        async def count_parts() -> None:
            for bucket in buckets:
                with suppress(ClusterError):  # the daily review makes up for it
                    await self._count_earlier_parts(await self._buckets.renew(bucket))

        self.context.nursery.start_soon(count_parts)

    async def _count_earlier_parts(self, bucket: Bucket) -> None:
        key_ref = partial(self.context.key_ref, bucket)
        await count_earlier_parts(self, self.context.quotas, bucket, key_ref)

    async def review_quota(self, bucket: Bucket) -> None:
        """Repairs what an interrupted change of quotas has left undone for a bucket. See Objects."""
        # The ledger grows with the buckets, so it is read anew only for one that seems to need a change.
        if not (await self.context.quotas.find_ledger(bucket.owner)).agrees_with(bucket):
            wanted = bucket.quota or await self.first_quota(bucket.owner, bucket.creator)
            if wanted != bucket.quota:
                await self._set_quotas([bucket], wanted)
                return
            if wanted is not None:
                await self.context.quotas.begin(bucket.owner, [bucket])
        if bucket.quota is not None:
            await self._count_earlier_parts(bucket)

    # -- objects

    async def put(self, bucket: Bucket, key: bytes, request: PutRequest) -> Version:
        """See Objects."""
        if (pending := self.context.imports.keys) is not None:
            await pending.import_key(bucket, key)
        # A body can be read only once, so `_run` must not repeat this. `put_body` repeats only the commit.
        return await put_body(self.context, bucket, key, request)

    async def get(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None = None,
        *,
        for_reading: bool = False,
    ) -> Object:
        """See Objects."""
        return await self._run(find_object, bucket, key, version_id, for_reading=for_reading)

    async def check(self, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]) -> None:
        """See Objects."""
        await self._run(require_preconditions, bucket, key, expect)

    async def delete(
        self,
        bucket: Bucket,
        key: bytes,
        expect: tuple[Precondition, ...] = (),
        *,
        version_id: bytes | None = None,
        imported: Imported | None = None,
        cause: Cause = NO_CAUSE,
    ) -> Version | None:
        """See Objects."""
        return await self._run(delete_key, bucket, key, expect, version_id, imported, cause)

    async def change_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None,
        change: Callable[[bytes], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """See Objects."""
        return await self._run(
            change_attributes,
            bucket,
            key,
            version_id,
            lambda version: change(version.attributes),
            cause,
            choose_version,
        )

    async def overwrite_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version: Version,
        attributes: bytes,
        expect: tuple[Precondition, ...] = (),
        *,
        cause: Cause = NO_CAUSE,
    ) -> int | None:
        """See Objects."""
        return await self._run(
            overwrite_attributes, bucket, key, version, attributes, expect, cause
        )

    async def merge_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        order: bytes,
        merge: Callable[[Version], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """See Objects."""
        return await self._run(change_attributes, bucket, key, order, merge, cause, choose_by_order)

    async def annotate(
        self,
        bucket: Bucket,
        key: bytes,
        order: bytes,
        change: Callable[[bytes], bytes],
        cause: Cause,
    ) -> Version:
        """Like `merge_attributes`, but also changes a delete marker. It is for notes of the store, not of clients."""
        return await self._run(
            change_attributes,
            bucket,
            key,
            order,
            lambda version: change(version.attributes),
            cause,
            choose_by_order,
            changes_markers=True,
        )

    async def versions_of(
        self, bucket: Bucket, key: bytes, behind: bytes | None, count: int
    ) -> Sequence[Version]:
        """Returns up to `count` versions and delete markers of one key, newest first. Raises UnavailableError.

        They begin after the order key `behind`, or with the current one. Unlike a listing, this reads one partition.
        """
        return await self._run(list_key_versions, bucket, key, behind, count)

    async def list(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        delimiter: bytes,
        start: bytes,
        limit: int,
        deadline: float = math.inf,
    ) -> Listing:
        """See Objects."""

        def list_page() -> Awaitable[Listing]:
            return self._run_in_bucket(
                list_objects,
                bucket,
                prefix=prefix,
                delimiter=delimiter,
                start=start,
                limit=limit,
                deadline=deadline,
            )

        if (pending := self.context.imports.keys) is None:
            return await list_page()
        query = PageQuery(prefix, delimiter, start, limit, deadline)
        return await pending.import_page(bucket, query, list_page)

    async def list_versions(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        delimiter: bytes,
        start: VersionPosition,
        limit: int,
        skips_corrupt: bool = False,
        deadline: float = math.inf,
    ) -> VersionListing:
        """See Objects."""

        def list_page() -> Awaitable[VersionListing]:
            return self._run_in_bucket(
                list_versions,
                bucket,
                prefix=prefix,
                delimiter=delimiter,
                start=start,
                limit=limit,
                skips_corrupt=skips_corrupt,
                deadline=deadline,
            )

        if (pending := self.context.imports.keys) is None:
            return await list_page()
        query = PageQuery(prefix, delimiter, start.key, limit, deadline, has_versions=True)
        return await pending.import_page(bucket, query, list_page)

    # -- multipart uploads

    async def create_upload(self, bucket: Bucket, key: bytes, attributes: bytes) -> UploadId:
        """See Objects."""
        return await self._run(multipart.create_upload, bucket, key, attributes)

    async def get_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> Upload:
        """See Objects."""
        return await self._run(multipart.get_upload, bucket, key, upload)

    async def put_part(
        self, bucket: Bucket, key: bytes, upload: UploadId, number: int, request: PutRequest
    ) -> Part:
        """See Objects."""
        return await multipart.put_part(self.context, bucket, key, upload, number, request)

    async def list_parts(
        self, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
    ) -> tuple[Sequence[PartInfo], bool]:
        """See Objects."""
        return await self._run(
            multipart.list_stored_parts, bucket, key, upload, after=after, limit=limit
        )

    async def complete_upload(
        self,
        bucket: Bucket,
        key: bytes,
        upload: UploadId,
        choices: Sequence[PartChoice],
        summarize: SummarizeParts,
        expect: tuple[Precondition, ...] = (),
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """See Objects."""
        return await self._run(
            multipart.complete_upload, bucket, key, upload, choices, summarize, expect, cause
        )

    async def abort_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> None:
        """See Objects."""
        await self._run(multipart.abort_upload, bucket, key, upload)

    async def list_uploads(
        self,
        bucket: Bucket,
        *,
        prefix: bytes,
        start: bytes,
        limit: int,
        skips_corrupt: bool = False,
        deadline: float = math.inf,
    ) -> tuple[Sequence[UploadInfo], bool]:
        """See Objects."""
        return await self._run_in_bucket(
            multipart.list_uploads,
            bucket,
            prefix=prefix,
            start=start,
            limit=limit,
            skips_corrupt=skips_corrupt,
            deadline=deadline,
        )
