"""CopyObject and UploadPartCopy, which read the source and store its bytes again, unless they can share them."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple
from urllib.parse import unquote_to_bytes

import attrs
import msgspec
import trio
from msgspec.structs import replace

from cluster.base.errors import DeleteMarkerError, NotFoundError, NotShareableError
from cluster.base.fair_budget import holding
from cluster.base.path_sizes import MEDIUM_WORK
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Cause,
    Object,
    Precondition,
    PutRequest,
    Source,
    Version,
    version_text,
)
from cluster.objects.read.source import object_source
from s3.bodies.decoding import MAX_PUT_BYTES
from s3.buckets.settings import protected_by, settings_of
from s3.errors import S3Error, invalid_argument
from s3.objects.causes import CauseName, caused_by
from s3.objects.encrypted import (
    decrypted,
    digest_cipher,
    encrypting_part,
    part_etag,
    store_object,
    with_key,
)
from s3.objects.etags import stored_conditions
from s3.objects.metadata import (
    WEBSITE_REDIRECT,
    ObjectMeta,
    PartMeta,
    checksum_xml,
    copied_headers,
    decode,
    decode_part,
    decrypt_checksum,
    encode,
    encryption_headers,
    part_checksum_xml,
    part_with_checksums,
    with_checksum,
)
from s3.ops.copy_digests import CopyDigests, find_md5
from s3.ops.multipart import (
    UploadPart,
    default_hasher,
    parse_upload_part,
)
from s3.ops.new_objects import PREPARES, in_bucket, parse_new_object
from s3.ops.objects import expiry_headers, read_body
from s3.ops.shared_copies import share_object, whole_part_request
from s3.protocol.checksums import ALGORITHMS, DEFAULT_ALGORITHM, Algorithm, named_algorithm
from s3.protocol.messages import Headers, Response
from s3.protocol.names import check_key, is_bucket_name
from s3.protocol.preconditions import check_read, write_conditions
from s3.protocol.ranges import parse_copy_range
from s3.protocol.version_ids import new_version_headers, parse_version_id, version_headers
from s3.protocol.xml import element, timestamp, xml_response
from s3.request import EXPECTED_SOURCE_OWNER, Context, Need, Parsed, S3Request, find_bucket

_MAX_STRAY_BYTES = 1024  # read from a copy request's body to check that it is empty
_CLOSE_SECONDS = 5


class CopySource(msgspec.Struct, frozen=True, kw_only=True):
    """The version that x-amz-copy-source names."""

    bucket: str
    key: bytes
    version_id: bytes | None

    @property
    def need(self) -> Need:
        """The permission to read the source."""
        return Need("", self.bucket, self.key, self.version_id).reading()

    @property
    def arguments(self) -> dict[str, str]:
        """The source as a condition key of the destination: decoded, and without the version."""
        return {"s3:x-amz-copy-source": f"{self.bucket}/{self.key.decode()}"}


def parse_source(header: str) -> CopySource:
    """Parses x-amz-copy-source: a URL-encoded bucket and key, optionally with ?versionId=. Raises S3Error."""
    path, _, query = header.partition("?")
    # Some SDKs write a space as a plus here, and a plus as %2B.
    raw = unquote_to_bytes(path.replace("+", " ")).lstrip(b"/")
    bucket, slash, key = raw.partition(b"/")
    name = bucket.decode("utf-8", "replace")
    is_version = not query or query.startswith("versionId=")
    if not (slash and key and is_version and is_bucket_name(name)):
        raise invalid_argument(
            "x-amz-copy-source",
            header,
            "Copy Source must mention the source bucket and key: sourcebucket/sourcekey",
        )
    check_key(key)
    version = query.partition("=")[2]
    version_id = parse_version_id(version, "x-amz-copy-source") if version else None
    return CopySource(bucket=name, key=key, version_id=version_id)


async def _find_source(context: Context, request: S3Request) -> tuple[CopySource, Bucket, Object]:
    """Authorizes the reading of the source, finds it, and checks its conditions. Raises S3Error."""
    source = parse_source(request.headers.get(b"x-amz-copy-source") or "")
    if request.raw_body.length != 0 and await request.body().read_all(_MAX_STRAY_BYTES):
        raise S3Error("InvalidRequest", "A copy request must not have a body.")
    try:
        await request.access.require([source.need])
        bucket = await find_bucket(request, source.bucket, expected_owner=EXPECTED_SOURCE_OWNER)
        original = await request.access.find_version(source.need)
    except DeleteMarkerError as error:
        if not error.asked:
            raise S3Error("NoSuchKey", Key=source.key.decode()) from None
        raise S3Error(
            "InvalidRequest",
            "The source of a copy request may not specifically refer to a delete marker by version id.",
        ) from None
    except NotFoundError as error:
        if error.kind == "bucket":
            raise S3Error("NoSuchBucket", BucketName=source.bucket) from None
        if error.kind == "key":
            raise S3Error("NoSuchKey", Key=source.key.decode()) from None
        version_id = version_text(source.version_id)
        raise S3Error("NoSuchVersion", Key=source.key.decode(), VersionId=version_id) from None
    original = await decrypted(
        context, bucket, source.key, original, request.headers, of_source=True
    )
    version = original.version
    check_read(request.headers, version, context.now(), prefix=b"x-amz-copy-source-")
    return source, bucket, original


@attrs.define
class _Bytes:
    """A Source over bytes in memory."""

    data: bytes
    offset: int = 0

    @property
    def size_hint(self) -> int | None:
        return len(self.data)

    async def readinto(self, buffer: memoryview) -> int:
        piece = self.data[self.offset : self.offset + len(buffer)]
        buffer[: len(piece)] = piece
        self.offset += len(piece)
        return len(piece)


@asynccontextmanager
async def open_copy_source(
    context: Context, original: Object, start: int, stop: int
) -> AsyncIterator[Source]:
    """Opens the bytes start..stop-1 as a Source, once the limits on copies allow it."""
    is_small = stop - start <= MEDIUM_WORK
    version = original.version
    slots = context.shares.small_copies if is_small else context.shares.large_copies
    if version.tiered is not None and version.is_cold:
        slots = context.shares.tier_copies[version.tiered.tier]
    async with holding(slots):
        if is_small:
            yield _Bytes(await read_body(await original.open(start, stop), stop - start))
            return
        source = await object_source(original, start, stop)
        try:
            yield source
        finally:
            with trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_SECONDS):
                await source.aclose()


def _copy_result(root: str, etag: str, mtime_ms: int, checksum: str) -> Response:
    modified = element("LastModified", timestamp(mtime_ms))
    return xml_response(root, f'{modified}<ETag>"{etag}"</ETag>{checksum}')


class CopyObject(Parsed, frozen=True):
    """The arguments of CopyObject, with its source. `meta` lacks the checksum."""

    source_bucket: Bucket
    source: Object
    meta: ObjectMeta
    expect: tuple[Precondition, ...]
    is_onto_itself: bool


async def parse_copy_object(context: Context, request: S3Request) -> CopyObject:
    """Parses CopyObject, and finds its source, from which the copy may take its tags. Raises S3Error."""
    new = await parse_new_object(context, request)
    expect = write_conditions(request.headers)
    metadata = _directive(request, "metadata")
    tagging = _directive(request, "tagging")
    source, source_bucket, original = await _find_source(context, request)
    old = decode(original.version.attributes)
    meta = new.meta
    if metadata != "REPLACE":
        headers = copied_headers(old, meta)
        meta = replace(meta, content_type=old.content_type, headers=headers, user=old.user)
    if tagging != "REPLACE":
        meta = replace(meta, tags=old.tags)
        if old.tags:
            request.access.check_version(
                source.need.reading("Tagging"), original.version.attributes
            )
    # Copying an older version onto its key restores it.
    is_same = (source.bucket, source.key, source.version_id) == (request.bucket, request.key, None)
    if is_same and metadata != "REPLACE":
        _refuse_pointless_copy(request.headers, source_bucket, old, meta)
    arguments = source.arguments
    if metadata:
        arguments["s3:x-amz-metadata-directive"] = metadata
    needs = replace(new, meta=meta).needs_to_commit(request.target, expect, arguments)
    return CopyObject(source_bucket, original, meta, expect, is_same, needs=needs)


class _Copied(NamedTuple):
    """The version that a copy has stored, and the attributes from which its checksum can be read."""

    version: Version
    meta: ObjectMeta


@attrs.frozen(kw_only=True)
class _Copy:
    """An authorized CopyObject, with the three ways to carry it out. The two cheap ones return None if they cannot.

    Attributes:
        bucket: The destination bucket.
        meta: The attributes of the copy, without a checksum.
        secret: The key with which the copy is encrypted, or empty.
        algorithm: The checksum that the client asks for. By default the copy has the algorithm of its source.
    """

    context: Context
    request: S3Request
    bucket: Bucket
    source_bucket: Bucket
    original: Object
    meta: ObjectMeta
    secret: bytes = attrs.field(repr=False)
    algorithm: Algorithm | None
    expect: tuple[Precondition, ...]
    cause: Cause

    async def replace_attributes(self) -> _Copied | None:
        """Copies an object onto itself, and leaves its data where it is."""
        version = self.original.version
        attributes = _keep_data(self.bucket, version, self.meta, self.algorithm)
        if attributes is None:
            return None
        old = decode(version.attributes)
        cipher = await digest_cipher(self.context, old.encryption, self.request.headers)
        mtime_ms = await self.context.objects.overwrite_attributes(
            self.bucket, self.request.key, version, attributes, self.expect, cause=self.cause
        )
        if mtime_ms is None:
            return None
        stored = replace(version, attributes=attributes, mtime_ms=mtime_ms)
        return _Copied(stored, decrypt_checksum(old, cipher))

    async def share_data(self) -> _Copied | None:
        """Stores a version that refers to the data of the source."""
        version = await share_object(
            self.context,
            self.bucket,
            self.request.key,
            self.original,
            self.meta,
            algorithm=self.algorithm,
            expect=self.expect,
            cause=self.cause,
        )
        if version is None:
            return None
        return _Copied(version, decode(self.original.version.attributes))

    async def rewrite_data(self) -> _Copied:
        """Reads the source, and stores its bytes again."""
        source = self.original.version
        inherited = ALGORITHMS.get(decode(source.attributes).checksum, DEFAULT_ALGORITHM)
        known_md5 = await find_md5(self.source_bucket, self.original, 0, source.size)
        hashers = CopyDigests(self.algorithm or inherited, known_md5)

        def summarize(_size: int) -> BodySummary:
            attributes = encode(with_checksum(self.meta, hashers.checksum))
            return BodySummary(etag=hashers.etag, attributes=attributes)

        async with open_copy_source(self.context, self.original, 0, source.size) as body:
            put = PutRequest(
                source=body,
                digests=hashers.digests,
                summarize=summarize,
                expect=self.expect,
                cause=self.cause,
            )
            version = await store_object(
                self.context,
                self.bucket,
                self.request.key,
                put,
                self.secret,
                self.meta.encryption,
                is_copy=True,
            )
        return _Copied(version, with_checksum(self.meta, hashers.checksum))


async def copy_object(context: Context, request: S3Request, parsed: CopyObject) -> Response:
    """CopyObject. It reads the data of the source only if it can neither keep nor share it."""
    if parsed.source.version.size > MAX_PUT_BYTES:
        raise S3Error(
            "InvalidRequest",
            f"The specified copy source is larger than the maximum allowable size for a copy source: {MAX_PUT_BYTES}",
        )
    algorithm = named_algorithm(request.headers)
    bucket = await find_bucket(request)
    expect = await stored_conditions(context, bucket, request.key, parsed.expect)
    meta = await in_bucket(context, request, parsed.meta, bucket)
    meta = protected_by(meta, bucket, context.latest_now)
    meta, secret = await with_key(context, meta, request.headers)
    known_headers = _source_headers(parsed.source_bucket, parsed.source.version)
    known_headers += encryption_headers(meta, is_new=True)
    await request.keep_client_waiting(known_headers, makes_version=bucket.names_versions)
    copy = _Copy(
        context=context,
        request=request,
        bucket=bucket,
        source_bucket=parsed.source_bucket,
        original=parsed.source,
        meta=meta,
        secret=secret,
        algorithm=algorithm,
        expect=expect,
        cause=caused_by(CauseName.COPY, request),
    )
    copied = None
    if parsed.is_onto_itself:
        copied = await copy.replace_attributes()
    if copied is None:
        copied = await copy.share_data()
    if copied is None:
        copied = await copy.rewrite_data()
    version = copied.version
    checksum = checksum_xml(copied.meta)
    response = _copy_result("CopyObjectResult", version.etag, version.mtime_ms, checksum)
    response.headers += known_headers + new_version_headers(bucket, version)
    response.headers += expiry_headers(bucket, request.key, version)
    return response


def _keep_data(
    bucket: Bucket, version: Version, meta: ObjectMeta, algorithm: Algorithm | None
) -> bytes | None:
    """Returns the attributes for a copy onto itself that keeps its data, or None if that must be written again.

    Clients also use such a copy to change the key or the checksum, to leave a tier, or to have the data deduplicated.
    """
    old = decode(version.attributes)
    encryption = replace(meta.encryption, wrapped=old.encryption.wrapped, size=old.encryption.size)
    if encryption != old.encryption or (algorithm is not None and algorithm.name != old.checksum):
        return None
    if version.size <= MEDIUM_WORK or version.tiered is not None or version.is_imported:
        return None
    if bucket.sharing is not None:
        return None
    meta = replace(meta, checksum=old.checksum, checksum_type=old.checksum_type)
    return encode(replace(meta, checksum_value=old.checksum_value, encryption=encryption))


def _source_headers(bucket: Bucket, version: Version) -> list[tuple[bytes, bytes]]:
    return version_headers(bucket, version, b"x-amz-copy-source-version-id")


def _directive(request: S3Request, what: str) -> str | None:
    """Parses whether the copy takes the metadata or tags of the source, or those of the request. Raises S3Error."""
    name = f"x-amz-{what}-directive"
    directive = request.headers.get(name.encode()) or None
    if directive not in {None, "COPY", "REPLACE"}:
        raise invalid_argument(name, directive, f"Unknown {what} directive.")
    return directive


def _refuse_pointless_copy(
    headers: Headers, bucket: Bucket, old: ObjectMeta, new: ObjectMeta
) -> None:
    """Refuses a copy onto itself unless it sets something, or drops something that copies do not inherit."""
    has_uninherited_attribute = any(
        meta.encryption.algorithm or meta.storage_class or WEBSITE_REDIRECT in meta.headers
        for meta in (old, new)
    )
    has_effect = (
        has_uninherited_attribute
        or settings_of(bucket).encryption.algorithm
        or b"x-amz-storage-class" in headers
        or headers.get(b"x-amz-tagging-directive") == "REPLACE"
        or named_algorithm(headers)
    )
    if not has_effect:
        raise S3Error(
            "InvalidRequest",
            "This copy request is illegal because it is trying to copy an object to itself without changing the "
            "object's metadata, storage class, website redirect location or encryption attributes.",
        )


class CopyPart(Parsed, frozen=True):
    """The arguments of UploadPartCopy, with its source."""

    part: UploadPart
    source_bucket: Bucket
    source: Object


async def parse_copy_part(context: Context, request: S3Request) -> CopyPart:
    """Parses UploadPartCopy, and finds its upload and its source. Raises S3Error, NotFoundError."""
    source, source_bucket, original = await _find_source(context, request)
    part = await parse_upload_part(context, request)
    need = request.target.given(part.opened.arguments | PREPARES | source.arguments)
    return CopyPart(part, source_bucket, original, needs=[need])


async def upload_part_copy(context: Context, request: S3Request, parsed: CopyPart) -> Response:
    """UploadPartCopy."""
    upload = parsed.part.upload
    number = parsed.part.number
    opened = parsed.part.opened
    original = parsed.source
    bucket = await find_bucket(request)
    span = request.headers.get(b"x-amz-copy-source-range")
    size = original.version.size
    start, stop = (0, size) if span is None else parse_copy_range(span, size)
    if stop - start > MAX_PUT_BYTES:
        raise S3Error("EntityTooLarge", ProposedSize=stop - start, MaxSizeAllowed=MAX_PUT_BYTES)
    known_md5 = await find_md5(parsed.source_bucket, original, start, stop)
    hashers = CopyDigests(ALGORITHMS.get(opened.checksum), known_md5)
    default = default_hasher(opened)
    digests = hashers.digests if default is None else [*hashers.digests, default]

    def summarize(_size: int) -> BodySummary:
        attributes = encode(part_with_checksums(hashers.checksum, default))
        return BodySummary(etag=hashers.etag, attributes=attributes)

    known_headers = _source_headers(parsed.source_bucket, original.version)
    known_headers += encryption_headers(opened)
    await request.keep_client_waiting(known_headers)

    def result(etag: str, meta: PartMeta) -> Response:
        now_ms = int(context.now() * 1000)
        response = _copy_result("CopyPartResult", etag, now_ms, part_checksum_xml(meta))
        response.headers += known_headers
        return response

    encrypting = partial(
        encrypting_part, context, opened.encryption, number, headers=request.headers, is_copy=True
    )
    put = await whole_part_request(bucket, original, start, stop, opened)
    if put is not None:
        with suppress(NotShareableError):
            async with encrypting(put) as (put, _):
                part = await context.objects.put_part(bucket, request.key, upload, number, put)
            return result(part.etag, decode_part(part.attributes))
    async with open_copy_source(context, original, start, stop) as body:
        put = PutRequest(source=body, digests=digests, summarize=summarize)
        async with encrypting(put) as (put, cipher):
            part = await context.objects.put_part(bucket, request.key, upload, number, put)
    return result(part_etag(cipher, part), part_with_checksums(hashers.checksum, None))
