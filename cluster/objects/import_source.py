"""The interfaces through which the object store reaches a store that it imports in place (ADR 117).

cli.minio.volume_import implements them. All methods raise ClusterError.
"""

from collections.abc import Awaitable, Callable
from typing import Protocol

import attrs

from cluster.objects.model import Bucket, Listing, Reader, VersionListing
from cluster.register.records import Version


@attrs.frozen
class PageQuery:
    """The arguments of Objects.list or, with `has_versions`, of Objects.list_versions."""

    prefix: bytes
    delimiter: bytes
    start: bytes
    limit: int
    deadline: float
    has_versions: bool = False


class PendingKeys(Protocol):
    """The keys that have no record yet."""

    async def import_key(self, bucket: Bucket, key: bytes) -> None:
        """Returns once the key's record is authoritative. Every operation on a key must begin with this (I41)."""
        ...

    async def import_page[ListedPage: (Listing, VersionListing)](
        self, bucket: Bucket, query: PageQuery, list_page: Callable[[], Awaitable[ListedPage]]
    ) -> ListedPage:
        """Imports the keys of a page, and returns as much of the result of `list_page` as lacks none."""
        ...


class ExternalData(Protocol):
    """The data of external versions."""

    async def open(self, bucket: str, key: bytes, version: Version, span: range) -> Reader:
        """Opens a reader for these bytes, and reads the first of them."""
        ...


@attrs.define
class ImportSource:
    """The access of one process to that store. Each part is None while it is not needed."""

    keys: PendingKeys | None = None
    data: ExternalData | None = None
