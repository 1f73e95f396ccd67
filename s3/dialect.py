"""The points at which an extension can accept what another server does, although AWS does not (ADR 97)."""

from collections.abc import Awaitable, Callable
from typing import Protocol

from cluster.objects.model import Bucket, Objects
from s3.protocol.messages import RequestHead
from s3.protocol.router import Route

GetBucket = Callable[[str], Awaitable[Bucket]]  # raises NotFoundError or UnavailableError


class S3Dialect(Protocol):
    """Translates requests after they are authenticated and before they are authorized, so policies judge the result."""

    reveals_missing_keys: bool  # to callers who could read them, even if they may not list them

    def applies_to(self, formed_level: int) -> bool:
        """Returns whether a store with this Layout.formed_level uses the dialect at all."""
        ...

    def may_differ(self, head: RequestHead, route: Route) -> bool:
        """Returns whether a request to the S3 port needs `translate`. It is called for each, and must be fast."""
        ...

    async def translate(
        self, head: RequestHead, route: Route, objects: Objects, get_bucket: GetBucket
    ) -> tuple[RequestHead, Route]:
        """Returns the same operation on the same bucket in AWS's form. Raises S3Error or ClusterError."""
        ...

    async def find_key(
        self, bucket: str, key: bytes, objects: Objects, get_bucket: GetBucket
    ) -> bytes:
        """Returns the key that an entry of DeleteObjects means. Raises ClusterError."""
        ...

    def repair_document(self, body: bytes) -> bytes:
        """Returns AWS's form of an XML document that was refused. It may run in a thread. Raises S3Error."""
        ...

    def allows_unsigned_override(self, header: str, value: str) -> bool:
        """Returns whether an unsigned request may choose this header of its response."""
        ...
