"""Implements s3.dialect.S3Dialect for the clients of MinIO."""

from contextlib import suppress
from urllib.parse import quote

from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.objects.model import Bucket, Objects
from ext.minio.dialect.documents import repair_minio_document
from ext.minio.dialect.slashes import keeps_slashes
from ext.minio.dialect.spellings import has_odd_spelling, respell_request
from s3.browsers.inert import PREVIEW_TYPES
from s3.dialect import OBJECT_CREATIONS, GetBucket
from s3.errors import S3Error
from s3.objects.imports import origin_of_headers
from s3.ops.copying import parse_source
from s3.protocol.messages import RequestHead
from s3.protocol.router import Route

_SOURCE = b"x-amz-copy-source"
_IMPORTS = frozenset({"PutObject", "CreateMultipartUpload", "DeleteObject"})
# With a type such as text/html, a link could run any public object as a page of the store's origin.
_PASSIVE_TYPES = PREVIEW_TYPES | {
    "application/json",
    "application/octet-stream",
    "application/pdf",
    "text/plain",
}


class MinioDialect:
    """See S3Dialect. A missing bucket or a malformed argument is left to the operation, which authorizes first."""

    reveals_missing_keys = True
    accepts_missing_payload_hash = True
    discards_unpermitted_acls = True

    def may_differ(self, head: RequestHead, route: Route) -> bool:
        """See S3Dialect."""
        has_slash = route.key is not None and route.key.startswith(b"/")
        return has_slash or _SOURCE in head.headers or has_odd_spelling(head, route)

    async def translate(
        self, head: RequestHead, route: Route, objects: Objects, get_bucket: GetBucket
    ) -> tuple[RequestHead, Route]:
        """See S3Dialect."""
        head, route = respell_request(head, route)
        if route.bucket and route.key and route.key.startswith(b"/"):
            with suppress(NotFoundError):
                bucket = await get_bucket(route.bucket)
                route = replace(route, key=await _choose_key(objects, bucket, head, route))
        if source := head.headers.get(_SOURCE):
            with suppress(NotFoundError, S3Error):
                source = await _find_source(source, objects, get_bucket)
                head = replace(head, headers=head.headers.replacing(_SOURCE, source.encode()))
        return head, route

    async def find_key(
        self, bucket: str, key: bytes, objects: Objects, get_bucket: GetBucket
    ) -> bytes:
        """See S3Dialect."""
        if not key.startswith(b"/"):
            return key
        return await _meant_key(objects, await get_bucket(bucket), key, is_read=False)

    def repair_document(self, body: bytes) -> bytes:
        """See S3Dialect."""
        return repair_minio_document(body)

    def allows_unsigned_override(self, header: str, value: str) -> bool:
        """See S3Dialect. Browsers use the last type of a list."""
        if header != "content-type":
            return True
        return "," not in value and value.partition(";")[0].strip().lower() in _PASSIVE_TYPES


async def _find_source(header: str, objects: Objects, get_bucket: GetBucket) -> str:
    """A plus in the source is a plus for MinIO, and a space for AWS."""
    source = parse_source(header.replace("+", "%2B"))
    if not source.key.startswith(b"/"):
        return header.replace("+", "%2B")
    key = await _meant_key(objects, await get_bucket(source.bucket), source.key, is_read=True)
    _, separator, version = header.partition("?")
    return f"{source.bucket}/{quote(key)}{separator}{version}"


async def _choose_key(objects: Objects, bucket: Bucket, head: RequestHead, route: Route) -> bytes:
    assert route.key is not None
    if route.operation in _IMPORTS and origin_of_headers(head.headers) is not None:
        return route.key  # A migration must not merge two keys; see require_reachable_key.
    is_nameless = route.operation in OBJECT_CREATIONS and not route.key.strip(b"/")
    if is_nameless and not await keeps_slashes(objects, bucket):
        raise S3Error("InvalidArgument", "A key must not consist only of slashes.")
    return await _meant_key(objects, bucket, route.key, is_read=head.method in {"GET", "HEAD"})


async def _meant_key(objects: Objects, bucket: Bucket, key: bytes, *, is_read: bool) -> bytes:
    if await keeps_slashes(objects, bucket, is_read=is_read):
        return key
    return key.lstrip(b"/") or key
