"""What the S3 layer passes to a write: the bytes, their digests, and the attributes of the new version."""

from collections.abc import Callable, Sequence
from typing import Protocol

import msgspec

from cluster.register.changes import NO_CAUSE, Cause
from cluster.register.mutations import Precondition
from cluster.register.records import Part, Upload

_Blob = bytes | bytearray | memoryview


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

    With an order key or `is_appended`, the version is inserted, and replaces nothing, even if versioning is suspended.
    If the key has that order key or the foreign id already, the write returns the stored version. If it was a replica
    and was deleted, the write raises ReplicaDeletedError.
    """

    mtime_ms: int
    order: bytes = b""  # see Version.order; empty if the version becomes the current one
    is_null: bool = False  # it stays the null version, unless the key has another
    is_replica: bool = False
    revives: bool = False  # it is stored even if it was deleted
    foreign_id: bytes = b""  # see Version.foreign_id
    is_appended: bool = False  # it has no order key, and is inserted as the current version

    @property
    def is_inserted(self) -> bool:
        """Whether the version determines its id, which otherwise depends on the versioning of the bucket."""
        return bool(self.order) or self.is_appended


class BodySummary(msgspec.Struct, frozen=True, kw_only=True):
    """The ETag and attributes that the S3 layer assigns to a body after it has hashed and verified the last byte."""

    etag: str  # the ETag, without quotes
    attributes: bytes
    imported: Imported | None = None


# Computes the BodySummary of a multipart object from the upload and its ordered parts, or raises to reject them.
SummarizeParts = Callable[[Upload, Sequence[Part]], BodySummary]


class PutRequest(msgspec.Struct, frozen=True, kw_only=True):
    """A body to store, with the digests to compute and the preconditions of the write.

    `summarize` is called with the body's size after the last byte. It can raise an error to reject the body.

    Unless the request `is_repeatable`, a cached bucket record is validated before the first byte is read, and
    StaleBucketError is raised only then.
    """

    source: Source
    digests: Sequence[Digest] = ()  # slowest first, because the first gets its own thread
    summarize: Callable[[int], BodySummary]
    expect: tuple[Precondition, ...] = ()
    is_repeatable: bool = False
    needs_all_drives: bool = False  # True if it is better to fail than to use fewer data shards
    is_shareable: bool = True  # False if the body must not be deduplicated
    # A reference whose body is to be shared instead of reading `source`. The write may raise NotShareableError.
    same_as: Part | None = None
    cause: Cause = NO_CAUSE


class PartChoice(msgspec.Struct, frozen=True, kw_only=True):
    """A part as CompleteMultipartUpload lists it."""

    number: int
    etag: str
