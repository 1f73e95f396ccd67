"""What a migration needs of its source, which the caller opens. All reads raise RemoteError."""

import abc
from collections.abc import Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from typing import Protocol

from cli.migrate.provenance import BucketBirth
from cli.migrate.report import Finding
from ext.remotes.attributes import VersionAttributes
from ext.remotes.listing import ListedKey, ListedVersion
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteResponse


class SourceListing(Protocol):
    """The keys of a bucket in order, except for a few."""

    async def next(self) -> ListedKey | None:
        """Returns the next key, or None at the end."""


class OriginalVersion(abc.ABC):
    """A version of the source that is not a delete marker."""

    @abc.abstractmethod
    async def head(self) -> Mapping[str, str]:
        """Returns the headers of a HEAD."""

    @abc.abstractmethod
    def open(self, span: range | None = None) -> AbstractAsyncContextManager[RemoteResponse]:
        """Provides these bytes, or all."""

    @abc.abstractmethod
    async def attributes(
        self, headers: Mapping[str, str], /, *, has_lock: bool
    ) -> VersionAttributes:
        """Completes the headers from `head` or `open`. `has_lock` says whether the bucket has Object Lock."""

    @abc.abstractmethod
    async def part_sizes(self, count: int) -> Sequence[int]:
        """Returns the sizes of the `count` parts that the ETag announces, or none if they are unknown."""

    @abc.abstractmethod
    async def verify(self) -> None:
        """Checks the data by the source's own checksums. It is called where the ETag has not confirmed the data."""

    async def acl(self) -> Element:
        """Returns the AccessControlPolicy, which is empty if the source has none."""
        return Element("")

    async def probe(self) -> None:
        """Raises the error that a copy would meet if the source refuses to send the data."""
        await self.verify()


class MigrationSource(abc.ABC):
    """A store that is only read. `access_key` is that of the user who migrates it."""

    access_key: str

    @abc.abstractmethod
    async def aclose(self) -> None:
        """Releases what is open."""

    @abc.abstractmethod
    async def bucket_names(self) -> list[str]:
        """Returns the names of all buckets."""

    async def unlisted_buckets(self, _listed: Sequence[str], /) -> Finding | None:
        """Returns what there is to say about buckets that `bucket_names` has left out."""
        return None

    async def birth(self, _bucket: str, /, *, is_minio: bool) -> BucketBirth:
        """Returns when a bucket was created, and whether it is part of a backup."""
        return BucketBirth()

    @abc.abstractmethod
    async def is_minio(self, buckets: Sequence[str], /) -> bool:
        """Returns whether the store is MinIO, given some of its buckets."""

    async def is_aws(self, _bucket: str, /) -> bool:
        """Returns whether the store is Amazon S3."""
        return False

    @abc.abstractmethod
    async def has_order_keys(self, bucket: str, /) -> bool:
        """Returns whether the version ids are those of storectl."""

    async def keeps_slashes(self, _bucket: str, /) -> bool:
        """Returns whether the copy of a bucket must keep the leading slashes of keys, which MinIO never does."""
        return False

    @abc.abstractmethod
    async def setting(self, bucket: str, name: str) -> Element | None:
        """Returns a sub-resource, or None if it is absent or empty. A policy is the text of the element."""

    @abc.abstractmethod
    async def quota_bytes(self, bucket: str) -> int:
        """Returns the quota of a bucket of MinIO's, or 0."""

    @abc.abstractmethod
    async def listing(self, bucket: str, report: Callable[[Finding], None], /) -> SourceListing:
        """Begins a listing. What it leaves out goes to `report` before it returns any later key."""

    async def unchecked_listing(self, bucket: str, /) -> SourceListing:
        """Begins the cheapest listing, which is good enough for an estimate."""
        return await self.listing(bucket, lambda _: None)

    @abc.abstractmethod
    async def versions(self, bucket: str, key: str) -> list[ListedVersion]:
        """Returns the versions that a key has now, oldest first."""

    async def serves_unlisted(
        self, _bucket: str, _key: str, _copies: Sequence[ListedVersion], /
    ) -> bool:
        """Returns whether a MinIO serves a key that it has not listed, or the original of one of these copies."""
        return False

    @abc.abstractmethod
    def original(self, bucket: str, key: str, version: ListedVersion, /) -> OriginalVersion:
        """Returns the access to a version that this source has listed."""

    @abc.abstractmethod
    def refusal(self, error: RemoteError) -> str:
        """Returns the finding for an error which means that the source will never provide a version, or else ""."""
