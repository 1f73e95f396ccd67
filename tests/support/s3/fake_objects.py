"""An in-memory `Objects` that applies the real register rules, without drives or a clock."""

import hashlib
import math
import sys
from collections.abc import Callable, Sequence

import attrs
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.errors import (
    ExistsError,
    NotEmptyError,
    NotFoundError,
    PreconditionError,
    ReplicaDeletedError,
    StorageFullError,
)
from cluster.base.ids import BucketId, DataId, UploadId
from cluster.base.path_sizes import INLINE_LIMIT
from cluster.metadata.commit import refusal_error
from cluster.objects.buckets.iterator import BucketIterator
from cluster.objects.listing import position_after
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Entry,
    Imported,
    Listing,
    PartChoice,
    PartInfo,
    PutRequest,
    Quota,
    Source,
    SummarizeParts,
    Upload,
    UploadInfo,
    VersionEntry,
    Versioning,
    VersionListing,
    VersionPosition,
)
from cluster.objects.part_index import PartIndex, index_parts
from cluster.objects.read.get import choose_version
from cluster.objects.spill.listing import versions_after
from cluster.objects.write.attributes import choose_by_order
from cluster.objects.write.imported import imported_as, insertion_of
from cluster.register.changes import NO_CAUSE, Cause, Resubscribe
from cluster.register.mutations import (
    AbortUpload,
    BelowVersionLimit,
    CompleteUpload,
    DeleteVersion,
    Mutation,
    OpenUpload,
    Precondition,
    PutVersion,
    SetAttributes,
    Unchanged,
    UploadOpen,
    apply_mutation,
    check_preconditions,
    find_upload,
    find_version,
    requires_object,
)
from cluster.register.order import find_inserted, was_deleted
from cluster.register.records import CompletedUpload, KeyState, Part, Version
from cluster.register.spill import find_by_foreign_id
from cluster.register.version_ids import foreign_id_of

START_MS = 1_700_000_000_000


@attrs.define
class FakeReader:
    pieces: list[memoryview]
    store: FakeObjects
    closed: bool = False

    async def next(self) -> Sequence[memoryview] | None:
        await trio.lowlevel.checkpoint()
        return [self.pieces.pop(0)] if self.pieces else None

    def give_back(self, unsent: list[memoryview]) -> None:
        self.pieces[:0] = unsent

    async def aclose(self) -> None:
        if not self.closed:
            self.closed = True
            self.store.open_readers -= 1


@attrs.define
class FakeObject:
    store: FakeObjects
    version: Version

    async def parts(self) -> PartIndex[Part]:
        return index_parts(self.version.parts)

    async def open(self, start: int, stop: int) -> FakeReader:
        assert 0 <= start <= stop <= self.version.size
        data = memoryview(self.store.bodies[self.version.version_ballot])[start:stop]
        self.store.open_readers += 1
        step = 100_000
        return FakeReader(
            [data[at : at + step] for at in range(0, len(data), step)], store=self.store
        )


async def _read_after_cancellation(source: Source, buffer: memoryview) -> int:
    """The real store cancels reads that take too long, and then reads again."""
    with trio.move_on_after(0):
        return await source.readinto(buffer)
    return await source.readinto(buffer)


@attrs.define
class FakeObjects:
    """Times are in order, one second apart: START_MS + 1000 * (number of the commit)."""

    buckets: dict[str, Bucket] = attrs.field(factory=dict)
    rows: dict[tuple[BucketId, bytes], KeyState] = attrs.field(factory=dict)
    parts: dict[tuple[UploadId, int], tuple[Part, bytes, int]] = attrs.field(factory=dict)
    bodies: dict[Ballot, bytes] = attrs.field(factory=dict)
    ticks: int = 0
    open_readers: int = 0
    is_out_of_space: bool = False

    def _tick(self) -> Ballot:
        self.ticks += 1
        return Ballot(START_MS + 1000 * self.ticks, 0, 1)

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
        if name in self.buckets:
            raise ExistsError(name)
        ballot = self._tick()
        self.buckets[name] = Bucket(
            name=name, bucket_id=BucketId(ballot.pack()), epoch=1, created_ms=ballot.hlc, owner=owner,
            attributes=attributes, versioning=versioning, quota=quota, creator=creator,
        )  # fmt: skip
        return self.buckets[name]

    async def first_quota(self, owner: str, creator: str) -> Quota | None:
        await trio.lowlevel.checkpoint()
        return None

    async def get_bucket(self, name: str) -> Bucket:
        await trio.lowlevel.checkpoint()
        if name not in self.buckets:
            raise NotFoundError("bucket", name)
        return self.buckets[name]

    def require_space_for_buckets(self) -> None:
        if self.is_out_of_space:
            raise StorageFullError("the drives are nearly out of space even for metadata")

    def known_bucket(self, name: str) -> Bucket | None:
        return self.buckets.get(name)

    def cached_bucket(self, name: str) -> Bucket | None:
        return None

    async def list_buckets(
        self, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
    ) -> Sequence[Bucket]:
        names = [name for name in sorted(self.buckets) if name.startswith(prefix) and name > after]
        return [self.buckets[name] for name in names[:limit]]

    def iterate_buckets(self) -> BucketIterator:
        return BucketIterator(lambda after: self.list_buckets(after=after))

    async def delete_bucket(self, bucket: Bucket) -> None:
        if any(row[0] == bucket.bucket_id and s.versions for row, s in self.rows.items()):
            raise NotEmptyError(bucket.name)
        del self.buckets[bucket.name]

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        now = self._now(bucket)
        if now.versioning is not versioning:
            now = replace(now, versioning=versioning, epoch=now.epoch + 1)
            self.buckets[bucket.name] = now
        return now

    async def review_quota(self, bucket: Bucket) -> None:
        await trio.lowlevel.checkpoint()

    async def change_bucket(
        self,
        bucket: Bucket,
        change: Callable[[bytes], bytes],
        resubscribe: Resubscribe | None = None,
    ) -> Bucket:
        now = self._now(bucket)
        changed = replace(now, attributes=change(now.attributes))
        if resubscribe is not None:
            changed = replace(changed, subscriptions=resubscribe.apply(now.subscriptions))
        self.buckets[bucket.name] = changed
        return changed

    def _now(self, bucket: Bucket) -> Bucket:
        """Returns the bucket with its current versioning mode, which applies to writes."""
        now = self.buckets.get(bucket.name)
        if now is None or now.bucket_id != bucket.bucket_id:
            raise NotFoundError("bucket", bucket.name)
        return now

    # -- objects

    def _state(self, bucket: Bucket, key: bytes) -> KeyState:
        self._now(bucket)
        return self.rows.get((bucket.bucket_id, key), KeyState())

    def _commit(
        self, bucket: Bucket, key: bytes, mutation: Mutation, expect: tuple[Precondition, ...] = ()
    ) -> KeyState:
        base = self._state(bucket, key)
        if isinstance(mutation, PutVersion | CompleteUpload) and mutation.named:
            expect = (*expect, BelowVersionLimit())
        refused = check_preconditions(expect, base)
        if refused is not None:
            raise refusal_error(refused)
        after = apply_mutation(mutation, base, self._tick())
        if isinstance(after, Unchanged):
            return base
        self.rows[bucket.bucket_id, key] = after
        return after

    def _add(
        self,
        bucket: Bucket,
        key: bytes,
        mutation: PutVersion | CompleteUpload,
        summary: BodySummary,
        expect: tuple[Precondition, ...],
    ) -> Version:
        base, insertion = self._state(bucket, key), insertion_of(summary.imported)
        if insertion is not None:
            if (present := find_inserted(insertion, base)) is not None:
                if isinstance(mutation, CompleteUpload):
                    self._commit(bucket, key, AbortUpload(upload_id=mutation.upload_id))
                return present
            if was_deleted(insertion, base):
                raise ReplicaDeletedError
        state = self._commit(bucket, key, replace(mutation, insertion=insertion), expect)
        return max(state.versions, key=lambda version: version.version_ballot)

    def _resolve(self, bucket: Bucket, key: bytes, version_id: bytes | None) -> bytes | None:
        found = find_by_foreign_id(self._state(bucket, key), foreign_id_of(version_id))
        return version_id if found is None else found.version_id

    async def _drain(self, request: PutRequest) -> tuple[bytes, BodySummary]:
        data = bytearray()
        buffer = memoryview(bytearray(100_000))
        while count := await _read_after_cancellation(request.source, buffer):
            for digest in request.digests:
                digest.update(buffer[:count])
            data += buffer[:count]
        return bytes(data), request.summarize(len(data))

    def _version(self, summary: BodySummary, size: int, parts: tuple[Part, ...] = ()) -> Version:
        version = Version(
            version_id=None, delete_marker=False, version_ballot=BALLOT_ZERO, op_hlc=1, size=size,
            etag=summary.etag, attributes=summary.attributes,
            mtime_ms=START_MS + 1000 * (self.ticks + 1) + 123, parts=parts,
        )  # fmt: skip
        return imported_as(version, summary.imported)

    async def put(self, bucket: Bucket, key: bytes, request: PutRequest) -> Version:
        data, summary = await self._drain(request)
        part = () if len(data) <= INLINE_LIMIT else (_part(1, summary, len(data)),)
        template = self._version(summary, len(data), part)
        put = PutVersion(version=template, named=self._now(bucket).names_versions)
        live = self._add(bucket, key, put, summary, request.expect)
        self.bodies[live.version_ballot] = data
        return live

    async def get(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None = None,
        *,
        for_reading: bool = False,
    ) -> FakeObject:
        await trio.lowlevel.checkpoint()
        version_id = self._resolve(bucket, key, version_id)
        return FakeObject(self, choose_version(self._state(bucket, key), version_id))

    async def check(self, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]) -> None:
        refused = check_preconditions(expect, self._state(bucket, key))
        if refused is not None:
            raise refusal_error(refused)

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
        await trio.lowlevel.checkpoint()
        base, now = self._state(bucket, key), self._now(bucket)
        version_id = self._resolve(bucket, key, version_id)
        refused = check_preconditions(expect, base)
        is_named = version_id is not None
        is_found = is_named and find_version(base, version_id or None) is not None
        if refused is not None and refused.reason == "absent":
            raise PreconditionError(absent=not is_found)
        if refused is None and is_named and not is_found and requires_object(expect):
            raise PreconditionError(absent=True)
        if version_id is None and now.versioning is not Versioning.UNVERSIONED:
            summary = BodySummary(etag="", attributes=b"", imported=imported)
            marker = replace(self._version(summary, 0), delete_marker=True)
            put = PutVersion(version=marker, named=now.names_versions)
            return self._add(bucket, key, put, summary, expect)
        self._commit(bucket, key, DeleteVersion(version_id=version_id or None), expect)
        return find_version(base, version_id or None)

    async def change_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None,
        change: Callable[[bytes], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        version = choose_version(self._state(bucket, key), self._resolve(bucket, key, version_id))
        changed = replace(version, attributes=change(version.attributes))
        self._commit(
            bucket,
            key,
            SetAttributes(version_ballot=version.version_ballot, attributes=changed.attributes),
        )
        return changed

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
        return None  # the caller copies the data, which looks the same to clients

    async def merge_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        order: bytes,
        merge: Callable[[Version], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        version = choose_by_order(self._state(bucket, key), order)
        if version.delete_marker:
            return version
        return await self.change_attributes(
            bucket, key, version.version_id or b"", lambda _: merge(version)
        )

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
        assert limit >= 1
        entries: dict[bytes, Entry] = {}
        for bucket_id, key in sorted(self.rows):
            state = self.rows[bucket_id, key]
            if bucket_id != bucket.bucket_id or state.live is None:
                continue
            if key < start or not key.startswith(prefix):
                continue
            cut = key.find(delimiter, len(prefix)) if delimiter else -1
            name = key if cut < 0 else key[: cut + len(delimiter)]
            if name in entries:
                continue
            if len(entries) == limit:
                return Listing(entries=tuple(entries.values()), resume=key)
            entries[name] = Entry(key=name, versions=state.versions if cut < 0 else ())
        return Listing(entries=tuple(entries.values()), resume=None)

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
        assert limit >= 1
        entries: dict[tuple[bytes, bytes | None], VersionEntry] = {}
        for bucket_id, key in sorted(self.rows):
            versions = self.rows[bucket_id, key].versions
            if bucket_id != bucket.bucket_id or key < start.key or not key.startswith(prefix):
                continue
            cut = key.find(delimiter, len(prefix)) if delimiter else -1
            if cut >= 0 and versions:
                name = key[: cut + len(delimiter)]
                entries[name, None] = VersionEntry(key=name)
                continue
            for version in versions_after(versions, start.behind if key == start.key else None):
                entries[key, version.order] = VersionEntry(
                    key=key, version=version, is_latest=version == versions[0]
                )
        page = tuple(entries.values())[:limit]
        return VersionListing(
            entries=page, resume=position_after(page[-1]) if len(entries) > limit else None
        )

    # -- uploads

    async def create_upload(self, bucket: Bucket, key: bytes, attributes: bytes) -> UploadId:
        upload_id = UploadId(hashlib.md5(str(self.ticks).encode()).digest())
        upload = Upload(upload_id, BALLOT_ZERO, attributes, START_MS + 1000 * self.ticks)
        self._commit(bucket, key, OpenUpload(upload=upload))
        return upload_id

    async def get_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> Upload:
        found = find_upload(self._state(bucket, key), upload)
        if found is None:
            raise NotFoundError("upload")
        return found

    async def put_part(
        self, bucket: Bucket, key: bytes, upload: UploadId, number: int, request: PutRequest
    ) -> Part:
        await self.get_upload(bucket, key, upload)
        data, summary = await self._drain(request)
        await self.get_upload(bucket, key, upload)
        part = _part(number, summary, len(data))
        self.parts[upload, number] = part, data, self._tick().hlc
        return part

    async def list_parts(
        self, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
    ) -> tuple[Sequence[PartInfo], bool]:
        await self.get_upload(bucket, key, upload)
        numbers = sorted(n for u, n in self.parts if u == upload and n > after)
        infos = [
            PartInfo(part=self.parts[upload, n][0], mtime_ms=self.parts[upload, n][2])
            for n in numbers[:limit]
        ]
        return infos, len(numbers) > limit

    async def complete_upload(
        self, bucket: Bucket, key: bytes, upload: UploadId, choices: Sequence[PartChoice],
        summarize: SummarizeParts, expect: tuple[Precondition, ...] = (), *, cause: Cause = NO_CAUSE,
    ) -> Version:  # fmt: skip
        state = self._state(bucket, key)
        for done in state.done:
            if done.upload_id == upload:
                return next(
                    (v for v in state.versions if v.upload_id == upload),
                    self._overwritten(done),
                )
        opened = await self.get_upload(bucket, key, upload)
        chosen = [self.parts.get((upload, choice.number)) for choice in choices]
        rows = []
        for row, choice in zip(chosen, choices, strict=True):
            if row is None or row[0].etag != choice.etag:
                raise NotFoundError("part", str(choice.number))
            rows.append(row)
        parts = tuple(row[0] for row in rows)
        summary = summarize(opened, parts)
        template = replace(
            self._version(summary, sum(p.size for p in parts), parts), upload_id=upload
        )
        live = self._add(
            bucket,
            key,
            CompleteUpload(
                upload_id=upload, version=template, named=self._now(bucket).names_versions
            ),
            summary,
            (UploadOpen(upload_id=upload), *expect),
        )
        self.bodies[live.version_ballot] = b"".join(row[1] for row in rows)
        return live

    def _overwritten(self, done: CompletedUpload) -> Version:
        version = self._version(BodySummary(etag=done.etag, attributes=b""), 0)
        return replace(
            version,
            version_id=done.version_id,
            version_ballot=done.version_ballot,
            mtime_ms=done.version_ballot.hlc,
            upload_id=done.upload_id,
        )

    async def abort_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> None:
        self._commit(bucket, key, AbortUpload(upload_id=upload), (UploadOpen(upload_id=upload),))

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
        infos: list[UploadInfo] = []
        for bucket_id, key in sorted(self.rows):
            uploads = self.rows[bucket_id, key].uploads
            if bucket_id != bucket.bucket_id or key < start or not key.startswith(prefix):
                continue
            if uploads and len(infos) >= limit:
                return infos, True
            infos += [UploadInfo(key=key, upload=upload) for upload in uploads]
        return infos, False


def _part(number: int, summary: BodySummary, size: int) -> Part:
    return Part(
        number=number, size=size, etag=summary.etag, attributes=summary.attributes,
        data_id=DataId(bytes(16)), intro=BALLOT_ZERO, codec="none/1", reserved=0, k=1, m=0, block=1 << 20,
        staged=1, digest_root=b"",
    )  # fmt: skip
