"""Creates, finds, lists, changes and deletes buckets. Each bucket is a record in its own system register.

A request may use a cached record without reading the register, because the quorum round of its key refuses a record
that is no longer current (ADR 33). To that end a change takes three steps:

1. It raises the record's revision and marks it as `changing`. A marked record is never used from a cache.
2. It fences the bucket's drives at that revision, so that they refuse all records that were cached before.
3. It writes the new content and removes the mark, if the record is still that of step 1.

The change takes effect in step 3. If it ends earlier, the bucket keeps its content, and each request reads the register
until the mark is removed.

Nothing limits the number of buckets, and a record can take more than a MiB. So no operation holds all records. A
listing returns summaries, which have a cache of their own, and only a few records are read or changed at a time.
"""

import contextlib
import sys
from collections.abc import Awaitable, Callable, Sequence

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.cache import MIB, SizedCache, deep_size
from cluster.base.capacity import memory_share
from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import (
    BucketDeletedError,
    ExistsError,
    FencedWriteError,
    HasSnapshotsError,
    NotEmptyError,
    NotFoundError,
    OutcomeUnknownError,
    PreconditionError,
    QuorumError,
    StaleBucketError,
    StorageFullError,
    UnavailableError,
)
from cluster.base.fair_budget import FairLocks, fixed_budget, holding
from cluster.base.ids import BucketId
from cluster.base.runtime import Runtime
from cluster.base.supervision import run_for_each
from cluster.layout.document import Layout
from cluster.layout.partitions import SYSTEM, KeySpace
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.objects.buckets.deletion import Deletions
from cluster.objects.buckets.fence import fence_cover
from cluster.objects.buckets.records import (
    BucketRecord,
    make_bucket,
    pack_epoch,
    read_bucket,
    read_era,
    record_ref,
    scan_buckets,
    summarize,
    write_bucket,
)
from cluster.objects.model import (
    Bucket,
    BucketSummary,
    Quota,
    Sharing,
    SnapshotKind,
    Snapshots,
    SnapshotView,
    Versioning,
)
from cluster.objects.record_cache import RecordCache
from cluster.objects.snapshot_names import SUFFIX, parse_readable_name, readable_name
from cluster.register.changes import Resubscribe
from cluster.register.eras import first_epoch_of, generation_of, next_bucket_epoch
from cluster.register.messages import Fence
from cluster.register.mutations import Absent, HeadIs
from cluster.register.records import VersionOutline

_CACHE_BYTES = 32 * MIB  # for whole records, and as much for summaries
_BUCKET_BYTES = 1000  # of a cached record in memory, without its attributes and subscriptions
_SUMMARY_BYTES = 500
_SNAPSHOT_BYTES = 250
_PAGE_BUCKETS = 256
_PAGE_BYTES = MIB  # a page of whole records ends with the one that reaches this size
MAX_FENCES = 8  # how many consecutive fences one operation retries past
BUCKETS_AT_ONCE = 32  # are read or changed concurrently by an operation on many
_LEAST_READS = 4  # of records at a time, in a process with little memory
_CHANGING_BYTES = (
    2 * MIB
)  # of the records that are changed at a time. A change needs about ten times as much.
_MAX_TRIES = 8
_MAX_CHANGE_TRIES = 32  # each concurrent change can cost two of them
_ABANDONED_SECONDS = 60.0  # after this time a lookup removes the mark of an unfinished change


@attrs.define
class _KnownBucket:
    """A cached bucket, with the version ballot of the record from which it was decoded."""

    version_ballot: Ballot
    bucket: Bucket
    ref: RegisterRef
    cached: Bucket | None  # the result of `find_cached`; None while the record is `changing`
    layout_epoch: int  # from before the latest lookup
    since: float  # Trio's time when the record was read


class _KnownSummary(msgspec.Struct, frozen=True, gc=False):
    """A cached summary, with the version ballot and the size of the record from which it was made."""

    version_ballot: Ballot
    summary: BucketSummary
    record_bytes: int


class Buckets:
    """The bucket catalog of one process, with a cache that is validated on every use."""

    def __init__(
        self,
        registers: RegisterClient,
        runtime: Runtime,
        layout: Callable[[], Layout],
        records: RecordCache | None = None,
    ) -> None:
        self._registers = registers
        self._runtime = runtime
        self._layout = layout
        self._records = records or RecordCache(registers.read)
        self._deletions = Deletions(registers)
        self._known: SizedCache[str, _KnownBucket] = SizedCache(_CACHE_BYTES)  # by name
        self._summaries: SizedCache[str, _KnownSummary] = SizedCache(_CACHE_BYTES)
        self._reads = fixed_budget(max(_LEAST_READS, int(BUCKETS_AT_ONCE * memory_share())))
        self._changes = fixed_budget(int(_CHANGING_BYTES * memory_share()))
        self._summary_locks = FairLocks()
        self._change_locks = FairLocks()
        self._observers: list[Callable[[Bucket], None]] = []
        self._era = 0  # an era that began before any later read of a record
        registers.outlast_fence = self._outlast_fence

    async def retry_after_fence[T](
        self, bucket: Bucket, operation: Callable[[Bucket], Awaitable[T]]
    ) -> T:
        """Runs an operation on a bucket. If a fence refuses it, looks the bucket up again and retries.

        A fence remains after a change of the versioning mode, and after a deletion that found the bucket not empty.
        Retrying is safe because an operation that a fence refused has changed nothing. Errors of `operation` and
        `renew` propagate, except that UnavailableError is raised after MAX_FENCES fences.

        A result of `find_cached` is not looked up again, because the caller has based its own decisions on it.
        StaleBucketError then propagates.
        """
        for _ in range(MAX_FENCES):
            try:
                return await operation(bucket)
            except StaleBucketError:
                if bucket.is_cached:
                    raise
                bucket = await self.renew(bucket)
            except FencedWriteError:
                # If the bucket is gone, so is whatever the write has done, and NotFoundError says that (I10).
                with contextlib.suppress(UnavailableError):
                    await self.renew(bucket)
                raise
        raise UnavailableError(f"bucket {bucket.name} keeps being changed by other requests")

    async def _outlast_fence(self, ref: RegisterRef) -> RegisterRef | None:
        """Returns the address with which a write may go on after a fence, if that only concerns snapshots."""
        before = ref.bucket
        if not isinstance(before, Bucket):
            return None
        era = self._era = max(self._era, await read_era(self._registers))
        record, _ = await self._find(before.name)
        now = make_bucket(before.name, record, era)
        if record.deleting or record.snapshots is None or now.bucket_id != before.bucket_id:
            return None
        if (now.versioning, now.subscriptions) != (before.versioning, before.subscriptions):
            return None
        return RegisterRef(ref.row, now.epoch, now)

    async def create(
        self,
        name: str,
        owner: str,
        attributes: bytes,
        versioning: Versioning = Versioning.UNVERSIONED,
        quota: Quota | None = None,
        creator: str = "",
    ) -> Bucket:
        """Creates a bucket. Raises ExistsError, StorageFullError or UnavailableError."""
        try:
            self.require_free_space()
        except StorageFullError:
            # Clients such as rclone create their bucket before each upload, and go on only if they hear that it exists.
            with contextlib.suppress(NotFoundError):
                await self.get(name)
                raise ExistsError(f"bucket {name} exists") from None
            raise
        record = BucketRecord(
            bucket_id=BucketId(self._runtime.rng.randbytes(16)),
            epoch=1,
            deleting=False,
            reserved=(0,),
            created_ms=self._runtime.wall_ms(),
            owner=owner,
            attributes=attributes,
            versioning=versioning,
            quota=quota,
            creator=creator,
        )
        try:
            await write_bucket(self._registers, name, record, Absent())
        except PreconditionError:
            raise ExistsError(f"bucket {name} exists") from None
        return make_bucket(name, record, self._era)

    def require_free_space(self) -> None:
        """See Objects.require_space_for_buckets."""
        self._registers.members_of(SYSTEM).require_free_space()

    async def get(self, name: str) -> Bucket:
        """Looks up a bucket, linearizably.

        Each call checks the record's ballot with a quorum, unless the write counters show that no system register has
        been written since the last check. The record's content is fetched only if it has changed.

        Raises:
            NotFoundError: The bucket does not exist.
            BucketDeletedError: A deletion was in progress, and has removed the bucket.
        """
        known = self._known.get(name)
        layout_epoch = self._layout().epoch
        if known is not None:
            live = (await self._records.read_shared(known.ref)).state.live
            if live is not None and live.version_ballot == known.version_ballot:
                known.layout_epoch = layout_epoch
                if known.cached is None and trio.current_time() > known.since + _ABANDONED_SECONDS:
                    await self._cancel_change(known)
                return known.bucket
        return await self._read(name, layout_epoch)

    async def _read(self, name: str, layout_epoch: int) -> Bucket:
        """Reads a bucket's record into the cache. `layout_epoch` is from before the lookup."""
        if name.endswith(SUFFIX) and (view := await self._find_snapshot(name)) is not None:
            return view
        for _ in range(_MAX_TRIES):
            era = self._era
            record, version_ballot = await self._find(name)
            if not record.deleting:
                bucket = make_bucket(name, record, era)
                ref = record_ref(self._registers, name)
                cached = replace(bucket, epoch=pack_epoch(record, era), is_cached=True)
                known = _KnownBucket(
                    version_ballot,
                    bucket,
                    ref,
                    None if record.changing else cached,
                    layout_epoch,
                    trio.current_time(),
                )
                size = _estimate_size(bucket)
                self._known.put(name, known, size)
                summary = _KnownSummary(version_ballot, summarize(bucket), size)
                self._summaries.put(name, summary, _SUMMARY_BYTES)
                for observer in self._observers:
                    observer(bucket)
                return bucket
            if await self._deletions.finish(name, record, version_ballot):
                raise BucketDeletedError(name)
        raise UnavailableError(f"bucket {name} is being deleted")

    async def _find_snapshot(self, name: str) -> Bucket | None:
        """Returns the read-only bucket for the snapshot that is readable under this name, if there is one."""
        parsed = parse_readable_name(name)
        if parsed is None:
            return None
        names = [parsed.stem]
        if parsed.may_be_cut:
            similar = await self.list(prefix=parsed.stem)
            names = [other.name for other in similar if other.bucket_id.startswith(parsed.id_start)]
        for bucket_name in names:
            with contextlib.suppress(NotFoundError):
                bucket = await self.get(bucket_name)
                for snapshot in (bucket.snapshots or Snapshots()).taken:
                    is_meant = snapshot.generation == parsed.generation and bucket.view is None
                    if is_meant and readable_name(bucket, snapshot) == name:
                        return replace(bucket, name=name, view=SnapshotView(bucket.name, snapshot))
        return None

    async def _cancel_change(self, known: _KnownBucket) -> None:
        """Tries to remove the mark of an unfinished change. If that change is still running, it begins again."""
        known.since = trio.current_time()
        name = known.bucket.name
        with contextlib.suppress(UnavailableError, NotFoundError, PreconditionError):
            record, version_ballot = await self._find(name)
            if version_ballot == known.version_ballot:
                await write_bucket(
                    self._registers,
                    name,
                    replace(record, changing=False),
                    HeadIs(version_ballot=version_ballot),
                )

    def find_cached(self, name: str) -> Bucket | None:
        """See Objects.cached_bucket.

        A record from an earlier layout is not used, because a forced recovery can lose records and fences.
        """
        known = self._known.get(name)
        if known is None or known.layout_epoch != self._layout().epoch:
            return None
        return None if self._records.is_local(known.ref) else known.cached

    def find_known(self, name: str) -> Bucket | None:
        """Returns the cached bucket, which may be stale, or None."""
        known = self._known.get(name)
        return None if known is None else known.bucket

    def observe(self, observer: Callable[[Bucket], None]) -> None:
        """Calls `observer` with every record that `find_known` can return, now and later. It must not raise."""
        self._observers.append(observer)
        for known in self._known.values():
            observer(known.bucket)

    async def renew(self, bucket: BucketSummary) -> Bucket:
        """Looks a bucket up again after a drive refused its epoch or era. Raises NotFoundError("bucket")."""
        self._era = max(self._era, await read_era(self._registers))
        if (known := self._known.get(bucket.name)) is not None:
            # It matches no record now. It is not discarded, because requests that end meanwhile need `find_known`.
            known.version_ballot = BALLOT_ZERO
            known.cached = None
        current = await self._read(bucket.name, self._layout().epoch)
        if current.bucket_id != bucket.bucket_id:
            raise NotFoundError("bucket", bucket.name)
        return current

    async def list(
        self, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
    ) -> Sequence[BucketSummary]:
        """Returns up to `limit` buckets, sorted by name, whose names begin with `prefix` and follow `after`.

        A scan yields the names and the ballots of their records. Only those that are not cached at that ballot are
        read.
        """
        summaries: dict[str, BucketSummary] = {}

        async def find(scanned: tuple[str, VersionOutline]) -> None:
            name, version = scanned
            with contextlib.suppress(NotFoundError):
                summaries[name] = await self._find_summary(name, version.version_ballot)

        while wanted := limit - len(summaries):  # some may have been deleted since the scan
            names = await scan_buckets(self._registers, prefix=prefix, after=after, limit=wanted)
            await run_for_each(names, find, BUCKETS_AT_ONCE)
            if len(names) < wanted:
                break
            after, _ = names[-1]
        return [summaries[name] for name in sorted(summaries)]

    async def _find_summary(self, name: str, version_ballot: Ballot) -> BucketSummary:
        """Returns the summary of the record with this ballot, or of a later one. Raises NotFoundError("bucket")."""
        known = self._summaries.get(name)
        if known is not None and known.version_ballot == version_ballot:
            return known.summary
        async with self._summary_locks.holding(name):  # concurrent listings read a record only once
            known = self._summaries.get(name)
            if known is not None and known.version_ballot == version_ballot:
                return known.summary
            return summarize(await self._read(name, self._layout().epoch))

    async def read_page(self, after: str) -> Sequence[Bucket]:
        """Returns about a MiB of the buckets whose names follow `after`, sorted by name, or none if there are none."""
        buckets: dict[str, Bucket] = {}

        async def find(scanned: tuple[str, VersionOutline]) -> None:
            name, version = scanned
            known = self._known.get(name)
            if known is not None and known.version_ballot == version.version_ballot:
                buckets[name] = known.bucket
                return
            with contextlib.suppress(NotFoundError):
                buckets[name] = await self._read(name, self._layout().epoch)

        while not buckets:  # all of a page may have been deleted since its scan
            names = await scan_buckets(self._registers, after=after, limit=_PAGE_BUCKETS)
            if not names:
                break
            page = _first_page(names)
            await run_for_each(page, find, BUCKETS_AT_ONCE)
            after, _ = page[-1]
        return [buckets[name] for name in sorted(buckets)]

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        """Changes the versioning mode of a bucket.

        Uploads that have already looked the bucket up must follow the new mode too. So this change also begins a new
        epoch, and fences the drives again after the record is written. A request that is refused at the old epoch
        therefore finds the new mode, and a crash between the two steps leaves no fence that blocks requests
        permanently. The fence is raised even if the mode is already the requested one, because an earlier call may have
        failed before raising it.

        Raises:
            NotFoundError: The bucket has been deleted.
            UnavailableError: The change may be incomplete. Repeating the call completes it.
        """
        assert versioning is not Versioning.UNVERSIONED

        def change(record: BucketRecord) -> BucketRecord:
            if record.versioning is versioning:
                return record
            return replace(record, versioning=versioning, epoch=next_bucket_epoch(record.epoch))

        record, era = await self._change_record(bucket, change)
        await self._fence(bucket, record.epoch)
        return make_bucket(bucket.name, record, era)

    async def change_attributes(
        self, bucket: Bucket, change: Callable[[bytes], bytes], resubscribe: Resubscribe | None
    ) -> Bucket:
        """Replaces the attributes of a bucket by what `change` returns for them, and applies `resubscribe`, if any.

        Running uploads must announce their writes to a new subscription, too. It therefore begins a new epoch, and is
        followed by a fence, as in `set_versioning`. See Objects.change_bucket for the errors.
        """

        def change_record(record: BucketRecord) -> BucketRecord:
            record = replace(record, attributes=change(record.attributes))
            if resubscribe is None:
                return record
            old = record.subscriptions or ()
            new = resubscribe.apply(old)
            if new == old:
                return record
            only_removes = set(new) <= set(old)
            epoch = record.epoch if only_removes else next_bucket_epoch(record.epoch)
            return replace(record, subscriptions=new, epoch=epoch)

        record, era = await self._change_record(bucket, change_record)
        if resubscribe is not None and resubscribe.subscriptions:
            await self._fence(bucket, record.epoch)
        return make_bucket(bucket.name, record, era)

    async def set_quota(self, bucket: BucketSummary, quota: Quota | None) -> None:
        """Replaces the quota of a bucket. Raises NotFoundError("bucket"), UnavailableError."""
        await self._change_record(bucket, lambda record: replace(record, quota=quota))

    async def set_sharing(self, bucket: Bucket, sharing: Sharing) -> None:
        """Sets where and whether a bucket deduplicates. Raises NotFoundError("bucket"), UnavailableError."""
        await self._change_record(bucket, lambda record: replace(record, sharing=sharing))

    async def change_snapshots(
        self, bucket: BucketSummary, change: Callable[[Snapshots, int], Snapshots]
    ) -> Bucket:
        """Replaces the snapshots of a bucket by what `change` returns for them and for the present generation.

        A snapshot that is taken or removed ends that generation. The first step of the change has already refused all
        cached records, so a write that begins after one of the new generation has ended belongs to that, too. The fence
        afterwards refuses the running writes of the old generation, which then go on in the new one (I44).

        `change` may be called several times. Raises its errors, NotFoundError("bucket"), and UnavailableError.
        """
        ends_generation = False

        def change_record(record: BucketRecord) -> BucketRecord:
            nonlocal ends_generation
            old = record.snapshots or Snapshots()
            new = change(old, generation_of(record.epoch))
            ends_generation = new.taken != old.taken
            if new == old:
                return record
            epoch = next_bucket_epoch(record.epoch) if ends_generation else record.epoch
            return replace(record, snapshots=new, epoch=epoch)

        record, era = await self._change_record(bucket, change_record)
        changed = make_bucket(bucket.name, record, era)
        if ends_generation:
            await self.fence_generation(changed)
        return changed

    async def fence_generation(self, bucket: Bucket) -> None:
        """Makes the drives refuse the requests of a bucket's earlier generations. Raises QuorumError."""
        await self._fence(bucket, first_epoch_of(generation_of(bucket.epoch)))

    async def _change_record(
        self, bucket: BucketSummary, change: Callable[[BucketRecord], BucketRecord]
    ) -> tuple[BucketRecord, int]:
        """Applies `change` to the record of a bucket, in the three steps of this module's docstring.

        Returns the resulting record, and an era that began before it was read, as `make_bucket` needs them. `change`
        may be called several times. If it changes nothing, nothing is written.
        """
        name = bucket.name
        known = self._summaries.get(name)
        size = MIB if known is None else known.record_bytes
        # Without the lock, a client that changes one setting all the time could make every other change fail.
        async with self._change_locks.holding(name), holding(self._changes, size):
            for _ in range(_MAX_CHANGE_TRIES):
                await self.renew(bucket)  # finishes a deletion that it meets
                era = self._era
                record, version_ballot = await self._find(name)
                if record.bucket_id != bucket.bucket_id or record.deleting:
                    continue  # the next `renew` raises if the bucket is gone
                # Concurrent changes share one mark, and the first to reach step 3 takes effect.
                marked = record
                if not record.changing:
                    marked = replace(record, epoch=record.epoch + 1, changing=True)
                changed = change(marked)
                if changed == marked:
                    return record, era
                changed = replace(changed, changing=False)
                with contextlib.suppress(
                    PreconditionError
                ):  # another request has changed the record
                    if marked is not record:
                        version_ballot = await write_bucket(
                            self._registers, name, marked, HeadIs(version_ballot=version_ballot)
                        )
                    await self._fence(bucket, marked.epoch)
                    await write_bucket(
                        self._registers, name, changed, HeadIs(version_ballot=version_ballot)
                    )
                    return changed, era
        raise UnavailableError(f"bucket {name} is being changed")

    async def _fence(self, bucket: BucketSummary, epoch: int) -> None:
        """Makes the drives of all partitions refuse requests that rely on an earlier record of the bucket.

        It tries again for as long as a failure comes with a newer layout. Raises QuorumError.
        """
        registers = self._registers
        fence = Fence(bucket=bucket.bucket_id, bucket_epoch=epoch)
        while True:
            cover = registers.directory.of_key_space(KeySpace.OBJECTS)
            try:
                await fence_cover(cover, fence, registers)
                break
            except QuorumError:
                # This fetches a newer layout, if there is one.
                await registers.read(record_ref(registers, bucket.name))
                if registers.layout().epoch == cover.epoch:
                    raise

    async def delete(self, bucket: Bucket) -> None:
        """Deletes an empty bucket.

        Raises:
            NotEmptyError: The bucket has versions or delete markers.
            HasSnapshotsError: It has snapshots that are not temporary.
            NotFoundError: Another request has already deleted the bucket.
            BucketDeletedError: Another request had begun the deletion, which is now complete.
            OutcomeUnknownError: The bucket may or may not have been deleted.
        """
        for _ in range(_MAX_TRIES):
            record, version_ballot = await self._find(bucket.name)
            if record.bucket_id != bucket.bucket_id:
                raise NotFoundError("bucket", bucket.name)
            if record.deleting:
                if await self._deletions.finish(bucket.name, record, version_ballot):
                    raise BucketDeletedError(bucket.name)
                continue  # that deletion found the bucket not empty
            taken = (record.snapshots or Snapshots()).taken
            if lasting := sum(snapshot.kind is not SnapshotKind.TEMPORARY for snapshot in taken):
                raise HasSnapshotsError(bucket.name, lasting)
            record = replace(record, deleting=True)
            try:
                version_ballot = await write_bucket(
                    self._registers, bucket.name, record, HeadIs(version_ballot=version_ballot)
                )
            except PreconditionError:
                continue  # another request is deleting or changing the bucket
            is_gone = await self._deletions.finish(bucket.name, record, version_ballot)
            if is_gone is None:
                raise OutcomeUnknownError(
                    f"the outcome of deleting bucket {bucket.name} is unknown"
                )
            if not is_gone:
                raise NotEmptyError(f"bucket {bucket.name} is not empty")
            return
        raise UnavailableError(f"bucket {bucket.name} is being changed")

    async def _find(self, name: str) -> tuple[BucketRecord, Ballot]:
        """Reads a bucket's record and its ballot from a quorum. A bucket that is not found leaves the cache."""
        try:
            async with holding(self._reads):
                return await read_bucket(self._registers, name)
        except NotFoundError:
            self._known.discard(name)
            self._summaries.discard(name)
            raise


def _estimate_size(bucket: Bucket) -> int:
    """Returns about how many bytes a bucket takes in the cache."""
    snapshots = _SNAPSHOT_BYTES * len(bucket.keeping.snapshots or ())
    return _BUCKET_BYTES + len(bucket.attributes) + deep_size(bucket.subscriptions) + snapshots


def _first_page(
    names: Sequence[tuple[str, VersionOutline]],
) -> Sequence[tuple[str, VersionOutline]]:
    """Returns the first of the scanned buckets, up to the one with which their records reach _PAGE_BYTES."""
    size = 0
    for count, (_, version) in enumerate(names, start=1):
        size += version.size
        if size >= _PAGE_BYTES:
            return names[:count]
    return names
