"""The interface between S3 and the object store: buckets, objects, uploads, listings, and the operations on them."""

import enum
import sys
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from cluster.base.ids import BucketId, UploadId
from cluster.register.changes import NO_CAUSE, Cause, Resubscribe, Subscription
from cluster.register.mutations import (
    Absent,
    AttributesAre,
    ETagIn,
    ETagNotIn,
    HeadIs,
    HeadIsNot,
    ModifiedAt,
    Precondition,
    Present,
    SizeIs,
)
from cluster.register.order import MAX_FOREIGN_ORDER
from cluster.register.records import (
    ChangeKind,
    Part,
    PartOutline,
    Tiered,
    Upload,
    Version,
    VersionOutline,
)

_Blob = bytes | bytearray | memoryview

__all__ = [  # The S3 layer imports only this module, so it re-exports types of lower layers.
    "MAX_FOREIGN_ORDER",
    "NULL_VERSION",
    "Absent",
    "AttributesAre",
    "Bucket",
    "Cause",
    "ChangeKind",
    "Digest",
    "ETagIn",
    "ETagNotIn",
    "Entry",
    "HeadIs",
    "HeadIsNot",
    "Imported",
    "Listing",
    "ModifiedAt",
    "Object",
    "Objects",
    "Part",
    "PartChoice",
    "PartInfo",
    "PartOutline",
    "Precondition",
    "Present",
    "PutRequest",
    "Quota",
    "Reader",
    "Resubscribe",
    "Seal",
    "SealParts",
    "SizeIs",
    "Source",
    "Subscription",
    "Tiered",
    "Upload",
    "UploadInfo",
    "Version",
    "VersionEntry",
    "VersionListing",
    "VersionOutline",
    "VersionPosition",
    "Versioning",
]  # fmt: skip

# Identifies the null version. Every other version is identified by its 16-byte Version.version_id.
NULL_VERSION = b""


class Versioning(enum.Enum):
    """The versioning mode of a bucket. A bucket that has left UNVERSIONED never returns to it."""

    UNVERSIONED = "unversioned"  # a PUT replaces the version; a deletion removes it
    ENABLED = "enabled"  # a PUT adds a version with an id; a deletion adds a marker
    SUSPENDED = "suspended"  # a PUT or a delete marker replaces the null version


class Quota(msgspec.Struct, frozen=True, array_like=True):
    """The storage limits of a bucket, an account or a user's buckets. Zero means no limit."""

    bytes: int = 0
    objects: int = 0

    def __bool__(self) -> bool:
        return bool(self.bytes or self.objects)


class Sharing(msgspec.Struct, frozen=True, array_like=True):
    """Where a bucket keeps shared bodies (ADR 50). A bucket that has it keeps it, because references may remain."""

    space: bytes  # random, and common to the buckets of one account
    index_sets: tuple[int, ...]  # the sets over which the index of the space is spread; immutable
    is_on: bool = True  # new data is deduplicated


class Bucket(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of a bucket's record. `epoch` increases with every fence."""

    name: str
    bucket_id: BucketId
    epoch: int
    placement_sets: tuple[int, ...]  # placement sets, which hold the keys' registers; immutable
    created_ms: int
    owner: str
    attributes: bytes  # opaque to the cluster: S3's bucket settings
    versioning: Versioning = Versioning.UNVERSIONED
    quota: Quota | None = None  # None: no quota applies, not even its account's or creator's
    creator: str = ""  # the user whose quota it counts towards; "" if the account created it
    sharing: Sharing | None = None  # None if the bucket has never deduplicated
    is_cached: bool = False  # it is a result of Objects.cached_bucket, and may be stale
    subscriptions: tuple[Subscription, ...] = ()  # to the change feed

    @property
    def names_versions(self) -> bool:
        """Whether a new version gets an id and is added to the older versions, instead of replacing one."""
        return self.versioning is Versioning.ENABLED

    @property
    def deduplicates(self) -> bool:
        """Whether new data is stored in shared bodies."""
        return self.sharing is not None and self.sharing.is_on


class Source(Protocol):
    """The byte stream of a PUT."""

    @property
    def size_hint(self) -> int | None:
        """The size of the body in bytes, if it is known in advance."""
        ...

    async def readinto(self, buffer: memoryview) -> int:
        """Reads at least one byte into the start of `buffer`, and returns the count, or 0 at the end of the body.

        Cancellation loses no data: the next call continues at the same byte. A malformed or truncated body raises one
        of the S3 layer's own errors. The PUT then fails, and nothing becomes visible.
        """
        ...


class Digest(Protocol):
    """A running hash of a body, such as MD5. It is updated in order, from worker threads, but never concurrently."""

    def update(self, data: _Blob, /) -> object:
        """Adds the next bytes."""
        ...


class Imported(msgspec.Struct, frozen=True, array_like=True):
    """What a new version keeps from another store.

    With an order key, the version is inserted at that position and replaces nothing. If the key has it already, the
    write returns the stored version. If it was a replica and was deleted, the write raises ReplicaDeletedError.
    """

    mtime_ms: int
    order: bytes = b""  # see Version.order; empty if the version becomes the current one
    is_null: bool = False  # it stays the null version, unless the key has another
    is_replica: bool = False
    revives: bool = False  # it is stored even if it was deleted


class Seal(msgspec.Struct, frozen=True, kw_only=True):
    """The ETag and attributes that the S3 layer assigns to a body after it has hashed and verified the last byte."""

    etag: str  # the ETag, without quotes
    attributes: bytes
    imported: Imported | None = None


# Computes the Seal of a multipart object from the upload and its ordered parts, or raises to reject them.
SealParts = Callable[[Upload, Sequence[Part]], Seal]


class PutRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A body to store, with the digests to compute and the preconditions of the write.

    `seal` is called with the body's size after the last byte. It can raise an error to reject the body.

    Unless the request `is_repeatable`, a cached bucket record is validated before the first byte is read, and
    StaleBucketError is raised only then.
    """

    source: Source
    digests: Sequence[Digest] = ()  # slowest first, because the first gets its own thread
    seal: Callable[[int], Seal]
    expect: tuple[Precondition, ...] = ()
    is_repeatable: bool = False
    needs_all_drives: bool = False  # True if it is better to fail than to use fewer data shards
    is_shareable: bool = True  # False if the body must not be deduplicated
    # A reference whose body is to be shared instead of reading `source`. The write may raise NotShareableError.
    same_as: Part | None = None
    cause: Cause = NO_CAUSE


class UploadInfo(msgspec.Struct, frozen=True, kw_only=True):
    """An open multipart upload."""

    key: bytes
    upload: Upload


class PartInfo(msgspec.Struct, frozen=True, kw_only=True):
    """One uploaded part; `mtime_ms` is when it was committed."""

    part: Part
    mtime_ms: int


class PartChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A part as CompleteMultipartUpload lists it."""

    number: int
    etag: str


class Entry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An entry of a listing: a key with its versions (newest first), or a common prefix (no versions)."""

    key: bytes  # or the common prefix
    versions: tuple[VersionOutline, ...]

    @property
    def is_prefix(self) -> bool:
        """Whether this is a common prefix."""
        return not self.versions


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of keys and common prefixes in byte order. `resume` is where the next page starts, or None at the end."""

    entries: tuple[Entry, ...]
    resume: bytes | None


class VersionEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of a listing of versions: a version or delete marker of a key, or a common prefix (no version)."""

    key: bytes  # or the common prefix
    version: Version | None = None
    is_latest: bool = False


class VersionPosition(msgspec.Struct, frozen=True):
    """The position at which a listing of versions continues.

    Attributes:
        key: The first key to list.
        behind: The order key after which the key's versions continue, or None to start at the newest. This
            equals the version's id if it has one, and remains a valid position after the version is deleted.
            NULL_VERSION stands for the key's null version; if there is none, the listing starts at the newest version.
    """

    key: bytes
    behind: bytes | None = None


class VersionListing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of versions, by key and then newest first. `resume` is where the next page starts, or None at the end."""

    entries: tuple[VersionEntry, ...]
    resume: VersionPosition | None


class Reader(Protocol):
    """A stream over a byte range of one version. It returns only verified bytes (I13)."""

    async def next(self) -> Sequence[memoryview] | None:
        """Returns the next buffers, at most one chunk, or None at the end. The next call clears the returned list.

        Cancellation loses no data. Raises CorruptError or UnavailableError. If the caller has already sent bytes by
        then, it must abort the connection, so that the client cannot mistake the body for complete.
        """
        ...

    def give_back(self, unsent: list[memoryview]) -> None:
        """Hands back the buffers, possibly none, that the client cannot accept yet.

        `next` will return their bytes again. Until then, the memory may be reclaimed for other requests. The caller
        must therefore keep no reference to it, and should call `next` only when the client is ready.
        """
        ...

    async def aclose(self) -> None:
        """Releases the buffers. Idempotent."""
        ...


class Object(Protocol):
    """One version of a key, ready to be read."""

    @property
    def version(self) -> Version:
        """The version's metadata. It may lack the part list, which `parts` returns."""
        ...

    async def parts(self) -> tuple[PartOutline, ...]:
        """Returns the part list, fetching it if necessary. Inline and empty objects have no parts."""
        ...

    async def open(self, start: int, stop: int) -> Reader:
        """Opens a reader for the bytes [start, stop) of the object, and verifies the first chunk."""
        ...


class Objects(Protocol):
    """The operations of the object store. The errors are defined in cluster.base.errors.

    A `bucket` argument is a result of `get_bucket`. Every operation raises NotFoundError("bucket") if that bucket has
    since been deleted. The `cause` of a write is reported to the subscribers of the bucket.
    """

    async def create_bucket(
        self,
        name: str,
        owner: str,
        attributes: bytes,
        versioning: Versioning = Versioning.UNVERSIONED,
        quota: Quota | None = None,
        creator: str = "",
    ) -> Bucket:
        """Creates a bucket. `quota` should be the result of `first_quota`. Raises ExistsError."""
        ...

    async def first_quota(self, owner: str, creator: str) -> Quota | None:
        """Returns the quota with which a new bucket starts.

        This is an unlimited Quota if the bucket must be counted for a quota of its account or creator, and otherwise
        None.
        """
        ...

    async def get_bucket(self, name: str) -> Bucket:
        """Looks up a bucket, linearizably. Raises NotFoundError("bucket") or BucketDeletedError."""
        ...

    def known_bucket(self, name: str) -> Bucket | None:
        """Returns this process's cached copy of a bucket, which may be stale, or None."""
        ...

    def cached_bucket(self, name: str) -> Bucket | None:
        """Returns a cached copy of a bucket that the quorum round of a key can validate, or None (ADR 33).

        It may be passed to `get`, `check` and `put`. If the bucket has been changed or deleted, they raise
        StaleBucketError and have no effect. The copy is proved to be current only by their success, or by the
        NotFoundError of `get`; see also PutRequest. The result is None if there is no such copy, or if `get_bucket`
        needs no round.
        """
        ...

    async def list_buckets(
        self, *, prefix: str = "", after: str = "", limit: int = sys.maxsize
    ) -> Sequence[Bucket]:
        """Lists the first `limit` buckets, in order, whose names begin with `prefix` and sort after `after`."""
        ...

    async def delete_bucket(self, bucket: Bucket) -> None:
        """Deletes a bucket and its open uploads.

        Raises:
            NotEmptyError: The bucket has versions or delete markers.
            BucketDeletedError: Another request had already begun to delete it.
        """
        ...

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        """Enables or suspends versioning, and returns the changed bucket. No write that begins later uses the old mode.

        After an UnavailableError the new mode may already be in effect. Repeating the call completes the change.
        """
        ...

    async def change_bucket(
        self,
        bucket: Bucket,
        change: Callable[[bytes], bytes],
        resubscribe: Resubscribe | None = None,
    ) -> Bucket:
        """Replaces the attributes of a bucket with `change(attributes)`, and atomically some of its subscriptions.

        `change` is called again after each conflicting write. New subscriptions apply to every write that takes effect
        after the call has returned, even if it began earlier.

        Raises UnavailableError, also if one of the bucket's placement sets has no write quorum. The change may then be
        in effect, except for writes that had begun. Repeating the call completes it.
        """
        ...

    async def review_quota(self, bucket: Bucket) -> None:
        """Completes what a crash or a race has left undone in the quotas of a bucket. Raises UnavailableError.

        It starts or stops enforcing the quota of an account or user that was changed while the bucket was being
        created, and counts parts that were stored without being counted.
        """
        ...

    async def put(self, bucket: Bucket, key: bytes, request: PutRequest) -> Version:
        """Stores a body under a key, and returns the version as committed.

        Raises PreconditionError, TooManyVersionsError, QuotaExceededError, StorageFullError, UnavailableError.
        """
        ...

    async def get(self, bucket: Bucket, key: bytes, version_id: bytes | None = None) -> Object:
        """Finds the version `version_id`, or the current version if that is None.

        Raises NotFoundError("key"), NotFoundError("version") or DeleteMarkerError.
        """
        ...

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
        """Deletes the version `version_id`, or the object if that is None.

        In a versioned bucket, deleting the object inserts a delete marker. `expect` is checked against the current
        version. If there is none, the call succeeds without effect, as in S3, unless `version_id` names an existing
        version. `imported` describes a marker that is imported from another store.

        Returns:
            The inserted marker or the removed version. None if nothing was removed, or if a retried proposal found that
                it had already taken effect.

        Raises:
            PreconditionError: `expect` does not hold.
            TooManyVersionsError: The key cannot take another marker.
        """
        ...

    async def check(self, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]) -> None:
        """Checks preconditions against the key's current state. Raises PreconditionError."""
        ...

    async def change_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None,
        change: Callable[[bytes], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Replaces the attributes of a version with `change(attributes)`.

        `change` is called again after each conflicting write. Raises UnavailableError and the errors of `get`.
        """
        ...

    async def merge_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        order: bytes,
        merge: Callable[[bytes], bytes],
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Like `change_attributes`, for changes from another cluster to the version with this order key.

        A delete marker is returned unchanged. Raises NotFoundError("version") and UnavailableError.
        """
        ...

    async def list(
        self, bucket: Bucket, *, prefix: bytes, delimiter: bytes, start: bytes, limit: int
    ) -> Listing:
        """Lists the live keys from `start` on that begin with `prefix`, in byte order.

        `limit` must be at least 1, and counts keys and common prefixes alike.
        """
        ...

    async def list_versions(
        self, bucket: Bucket, *, prefix: bytes, delimiter: bytes, start: VersionPosition, limit: int
    ) -> VersionListing:
        """Lists the versions and delete markers, from `start` on, of the keys that begin with `prefix`.

        `limit` must be at least 1, and also counts common prefixes.
        """
        ...

    async def create_upload(self, bucket: Bucket, key: bytes, attributes: bytes) -> UploadId:
        """Opens a multipart upload. Raises TooManyUploadsError."""
        ...

    async def get_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> Upload:
        """Finds an open upload. Raises NotFoundError("upload")."""
        ...

    async def put_part(
        self, bucket: Bucket, key: bytes, upload: UploadId, number: int, request: PutRequest
    ) -> Part:
        """Stores a part. Of several with the same number, the last to finish wins. Raises NotFoundError("upload")."""
        ...

    async def list_parts(
        self, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
    ) -> tuple[Sequence[PartInfo], bool]:
        """Returns the parts numbered above `after`, and whether more follow. Raises NotFoundError("upload")."""
        ...

    async def complete_upload(
        self,
        bucket: Bucket,
        key: bytes,
        upload: UploadId,
        choices: Sequence[PartChoice],
        seal: SealParts,
        expect: tuple[Precondition, ...] = (),
        *,
        cause: Cause = NO_CAUSE,
    ) -> Version:
        """Assembles the object from the chosen parts. A repeated call returns the same version.

        Raises:
            NotFoundError: The upload is not open ("upload"), or a part is missing or has a different ETag ("part").
            PreconditionError: `expect` does not hold.
        """
        ...

    async def abort_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> None:
        """Aborts an upload and discards its parts. Raises NotFoundError("upload")."""
        ...

    async def list_uploads(
        self, bucket: Bucket, *, prefix: bytes, start: bytes, limit: int
    ) -> tuple[Sequence[UploadInfo], bool]:
        """Returns the open uploads of the keys from `start` on, by key and creation time, and whether more follow.

        The uploads of one key are never split across pages, so a page may exceed `limit`.
        """
        ...
