"""The interface between S3 and the object store: buckets, objects, uploads, listings, and the operations on them."""

import enum
from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from cluster.base.ids import BucketId, UploadId
from cluster.register.mutations import (
    Absent,
    AttributesAre,
    HeadIs,
    HeadIsNot,
    ModifiedAt,
    Precondition,
    Present,
    SizeIs,
    ValidatorIn,
    ValidatorNotIn,
)
from cluster.register.records import Part, Upload, Version, VersionOutline

_Blob = bytes | bytearray | memoryview

__all__ = [  # S3 knows the store only through this module, also the types that are defined further down
    "NULL_VERSION", "Absent", "AttributesAre", "Bucket", "Digest", "Entry", "HeadIs", "HeadIsNot", "Listing", "ModifiedAt", "Object", "Objects", "Part", "PartChoice",
    "PartInfo", "Precondition", "Present", "PutRequest", "Quota", "Reader", "Seal", "SealParts", "SizeIs", "Source", "Upload", "UploadInfo",
    "ValidatorIn", "ValidatorNotIn", "Version", "VersionEntry", "VersionListing", "VersionOutline", "VersionPlace",
    "Versioning",
]  # fmt: skip

# Names the version that has no id. Every other version is named by the 16 bytes of its Version.version_id.
NULL_VERSION = b""


class Versioning(enum.Enum):
    """Decides what a PUT does to the current version. A bucket that has left UNVERSIONED never returns to it."""

    UNVERSIONED = "unversioned"  # a PUT replaces the version; a deletion removes it
    ENABLED = "enabled"  # a PUT adds a version with an id; a deletion adds a marker
    SUSPENDED = (
        "suspended"  # a PUT replaces the version without an id; so does the marker of a deletion
    )


class Quota(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The most that a bucket, an account or the buckets of a user may hold; 0: no limit."""

    bytes: int = 0
    objects: int = 0

    def __bool__(self) -> bool:
        return bool(self.bytes or self.objects)


class Bucket(msgspec.Struct, frozen=True, kw_only=True):
    """A bucket as its register has it. `epoch` rises with every fence; `generation` never changes."""

    name: str
    bucket_id: BucketId
    epoch: int
    generation: tuple[int, ...]  # set ids, ordered: where the keys' registers live
    created_ms: int
    owner: str
    attributes: bytes  # opaque to the cluster: S3's bucket settings
    versioning: Versioning = Versioning.UNVERSIONED
    quota: Quota | None = None  # None: its objects are not counted
    creator: str = ""  # the user whose quota it counts for; "": the account itself has created it

    @property
    def names_versions(self) -> bool:
        """Whether a new version gets an id, and leaves the older versions as they are."""
        return self.versioning is Versioning.ENABLED


class Source(Protocol):
    """Yields the bytes of a PUT."""

    @property
    def size_hint(self) -> int | None:
        """Bytes of the body, if known beforehand."""
        ...

    async def readinto(self, buffer: memoryview) -> int:
        """Fills the buffer from its start with the bytes that are there, at least one; 0: the body has ended.

        A cancelled call loses nothing: the next call continues at the same byte. Raises the S3 layer's own errors for a
        broken body; the PUT then fails, and nothing becomes visible.
        """
        ...


class Digest(Protocol):
    """Hashes a body (MD5, SHA-256, CRC32C). Updates come in order, from worker threads, never concurrently."""

    def update(self, data: _Blob, /) -> object:
        """Adds the next bytes."""
        ...


class Seal(msgspec.Struct, frozen=True, kw_only=True):
    """The ETag and attributes that the S3 layer gives to a body once its last byte is hashed and checked."""

    validator: str  # the ETag, without quotes
    attributes: bytes


# Makes the seal of a multipart object from its upload and its parts in order; raises to refuse them.
SealParts = Callable[[Upload, Sequence[Part]], Seal]


class PutRequest(msgspec.Struct, frozen=True, kw_only=True):
    """One body to store under a key."""

    source: Source
    digests: Sequence[Digest] = ()  # the slowest one first: it gets a thread of its own
    seal: Callable[
        [int], Seal
    ]  # called with the size after the last byte; raises to refuse the body
    expect: tuple[Precondition, ...] = ()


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
    validator: str


class Entry(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """An entry of a listing: a key with its versions (newest first), or a common prefix (no versions)."""

    key: bytes  # or the common prefix
    versions: tuple[VersionOutline, ...]

    @property
    def is_prefix(self) -> bool:
        """Whether this is a common prefix."""
        return not self.versions


class Listing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of keys and common prefixes in byte order. The next page starts at `resume`; None: there is none."""

    entries: tuple[Entry, ...]
    resume: bytes | None


class VersionEntry(msgspec.Struct, frozen=True, kw_only=True):
    """An entry of a listing of versions: a version or delete marker of a key, or a common prefix (no version)."""

    key: bytes  # or the common prefix
    version: Version | None = None
    is_latest: bool = False


class VersionPlace(msgspec.Struct, frozen=True):
    """The place where a listing of versions continues: at a key, behind one of its versions (None: at the newest).

    `behind` is the packed stamp of that version (its id, if it has one), which gives the place even when the version is
    gone. NULL_VERSION stands for the current version without an id; a key that has none begins at its newest.
    """

    key: bytes
    behind: bytes | None = None


class VersionListing(msgspec.Struct, frozen=True, kw_only=True):
    """A page of keys in byte order, each with its newest version first. `resume` None: there is no next page."""

    entries: tuple[VersionEntry, ...]
    resume: VersionPlace | None


class Reader(Protocol):
    """Reads a range of one version, and verifies it before it is handed out."""

    async def next(self) -> Sequence[memoryview] | None:
        """Returns the next verified buffers (at most one chunk); None: the end. The next call empties the list.

        A cancelled call loses nothing. Raises CorruptError or UnavailableError: if bytes have been sent by then, the
        caller must break off the connection, never end the body cleanly.
        """
        ...

    def give_back(self, unsent: list[memoryview]) -> None:
        """Returns the buffers of the last `next` that the client cannot take yet, maybe none: `next` gives them again.

        Until then the memory may go to other requests. So the caller keeps no reference to it, and calls `next` only
        when the client is ready.
        """
        ...

    async def aclose(self) -> None:
        """Gives the buffers back. Idempotent."""
        ...


class Object(Protocol):
    """One version of a key, found and ready to be read."""

    @property
    def version(self) -> Version:
        """The record of the version. It may lack the part list: call `parts`."""
        ...

    async def parts(self) -> tuple[Part, ...]:
        """Returns the part list, which may have to be fetched; () for inline and empty objects."""
        ...

    async def open(self, start: int, stop: int) -> Reader:
        """Opens a reader of bytes start..stop-1, 0 <= start <= stop <= size, with the first chunk verified."""
        ...


class Objects(Protocol):
    """The operations of the object store. Errors: cluster.base.errors.

    Bucket arguments are as `get_bucket` returned them. Every operation raises NotFoundError("bucket") when the bucket
    was deleted meanwhile.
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
        """Creates a bucket. `quota`: as `first_quota` returns it for its creator. Raises ExistsError."""
        ...

    async def first_quota(self, owner: str, creator: str) -> Quota | None:
        """Returns the quota of a new bucket: one without limits where it counts for those of its account or creator."""
        ...

    async def get_bucket(self, name: str) -> Bucket:
        """Finds a bucket, linearizable; a miss is never cached. Raises NotFoundError("bucket"), BucketDeletedError."""
        ...

    def known_bucket(self, name: str) -> Bucket | None:
        """Returns a bucket as it was when it was last looked up here; None: it never was."""
        ...

    async def list_buckets(self) -> Sequence[Bucket]:
        """Lists all buckets by name."""
        ...

    async def delete_bucket(self, bucket: Bucket) -> None:
        """Deletes a bucket and its open uploads.

        Raises NotEmptyError where it has versions or delete markers, BucketDeletedError where another request had begun
        to delete it.
        """
        ...

    async def set_versioning(self, bucket: Bucket, versioning: Versioning) -> Bucket:
        """Enables or suspends versioning, and returns the changed bucket. No write that begins later uses the old mode.

        Raises UnavailableError: the new mode may be in force then, and repeating the call completes the change.
        """
        ...

    async def change_bucket(self, bucket: Bucket, change: Callable[[bytes], bytes]) -> Bucket:
        """Replaces the attributes of a bucket by what `change` makes of them; it may be called several times.

        Raises UnavailableError.
        """
        ...

    async def recount(self, bucket: Bucket) -> None:
        """Counts the objects of a bucket again for its quotas, by a slow walk. Raises UnavailableError."""
        ...

    async def put(self, bucket: Bucket, key: bytes, request: PutRequest) -> Version:
        """Stores a body under a key, and returns the version as committed.

        Raises PreconditionError, TooManyVersionsError, QuotaExceededError, StorageFullError, UnavailableError.
        """
        ...

    async def get(self, bucket: Bucket, key: bytes, version_id: bytes | None = None) -> Object:
        """Finds the current version, or the one of that id.

        Raises NotFoundError("key"), NotFoundError("version"), DeleteMarkerError.
        """
        ...

    async def delete(
        self,
        bucket: Bucket,
        key: bytes,
        expect: tuple[Precondition, ...] = (),
        *,
        version_id: bytes | None = None,
    ) -> Version | None:
        """Removes the version of that id.

        Without an id: removes the object, or inserts a marker in a bucket with versions.

        `expect` is checked against the current version; where there is none the deletion succeeds, as in S3, unless it
        names a version that exists. Returns the marker that was inserted, or the version that was removed; None where
        nothing was removed, or where a repeated proposal met its own effect. Raises PreconditionError,
        TooManyVersionsError.
        """
        ...

    async def check(self, bucket: Bucket, key: bytes, expect: tuple[Precondition, ...]) -> None:
        """Checks preconditions against the key's state now. Raises PreconditionError."""
        ...

    async def change_attributes(
        self,
        bucket: Bucket,
        key: bytes,
        version_id: bytes | None,
        change: Callable[[bytes], bytes],
    ) -> Version:
        """Replaces the attributes of a version by what `change` makes of them; it may be called several times.

        Raises as `get` does, and UnavailableError.
        """
        ...

    async def list(
        self, bucket: Bucket, *, prefix: bytes, delimiter: bytes, start: bytes, limit: int
    ) -> Listing:
        """Lists live keys >= start (byte order) that begin with prefix. Common prefixes count like keys. limit >= 1."""
        ...

    async def list_versions(
        self, bucket: Bucket, *, prefix: bytes, delimiter: bytes, start: VersionPlace, limit: int
    ) -> VersionListing:
        """Lists versions and delete markers from `start` on, of keys that begin with prefix.

        Common prefixes count. limit >= 1.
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
        """Stores a part. Of several with one number the last to finish wins. Raises NotFoundError("upload")."""
        ...

    async def list_parts(
        self, bucket: Bucket, key: bytes, upload: UploadId, *, after: int, limit: int
    ) -> tuple[Sequence[PartInfo], bool]:
        """Lists parts with number > after, and whether there are more. Raises NotFoundError("upload")."""
        ...

    async def complete_upload(
        self,
        bucket: Bucket,
        key: bytes,
        upload: UploadId,
        choices: Sequence[PartChoice],
        seal: SealParts,
        expect: tuple[Precondition, ...] = (),
    ) -> Version:
        """Makes the listed parts the object. Idempotent: a repeated call returns the same version.

        Raises NotFoundError("upload"), NotFoundError("part") (missing, or another validator), PreconditionError.
        """
        ...

    async def abort_upload(self, bucket: Bucket, key: bytes, upload: UploadId) -> None:
        """Closes an upload and gives up its parts. Raises NotFoundError("upload")."""
        ...

    async def list_uploads(
        self, bucket: Bucket, *, prefix: bytes, start: bytes, limit: int
    ) -> tuple[Sequence[UploadInfo], bool]:
        """Lists open uploads by (key, creation) with key >= start, and whether there are more.

        Never splits a key's uploads.
        """
        ...
