"""PutObject, GetObject, HeadObject, DeleteObject."""

import re
from contextlib import suppress
from urllib.parse import quote

from msgspec.structs import replace

from cluster.base.cache import MIB, memoize
from cluster.base.errors import SupersededError
from cluster.base.path_sizes import SMALL_WORK
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Object,
    Precondition,
    PutRequest,
    Reader,
    Version,
    version_text,
)
from s3.authorization.arguments import deletion_needs
from s3.buckets.lifecycle import expiry, facts_of
from s3.buckets.replication import replication_status
from s3.buckets.settings import settings_of
from s3.encryption.digests import NO_CIPHER, DigestCipher
from s3.errors import S3Error, invalid_argument
from s3.objects.causes import CauseName, caused_by_write
from s3.objects.encrypted import decrypted, digest_cipher, store_object, with_key
from s3.objects.etags import stored_conditions
from s3.objects.imports import MAY_IMPORT_MARKER, Origin, origin_of_headers
from s3.objects.lock import lock_headers, may_remove
from s3.objects.metadata import (
    ObjectMeta,
    checksum_headers,
    decode,
    decrypt_checksum,
    decrypt_part,
    encode,
    encryption_headers,
    part_checksum_headers,
    response_headers,
    storage_class_headers,
    tag_headers,
    with_checksum,
)
from s3.objects.restores import restore_headers
from s3.ops.new_objects import (
    check_importable,
    in_bucket,
    parse_new_object,
    with_default_retention,
)
from s3.ops.removal import remove_with_effect
from s3.protocol.messages import ReadVersion, Response, http_date, is_replayable
from s3.protocol.preconditions import (
    applicable_range,
    check_read,
    last_modified,
    size_condition,
    time_condition,
    write_conditions,
)
from s3.protocol.ranges import parse_range
from s3.protocol.version_ids import DELETE_MARKER, VERSION_ID, new_version_headers, version_headers
from s3.request import Context, Need, Parsed, S3Request, find_bucket

# A read is retried if the object is replaced, and its old data removed, before the first byte has been read.
_MAX_TRIES = 3
MAX_PARTS = 10_000
_NOT_IN_HEADERS = re.compile("[\\x00-\\x1f\\x7f\\ud800-\\udfff]")
_DELETE_CONDITIONS = {
    "x-amz-if-match-size": size_condition,
    "x-amz-if-match-last-modified-time": time_condition,
}
_OVERRIDES = {
    "response-content-type": "content-type",
    "response-content-language": "content-language",
    "response-expires": "expires",
    "response-cache-control": "cache-control",
    "response-content-disposition": "content-disposition",
    "response-content-encoding": "content-encoding",
}


class PutObject(Parsed, frozen=True):
    """The arguments of PutObject."""

    meta: ObjectMeta
    expect: tuple[Precondition, ...]
    origin: Origin | None


async def parse_put_object(context: Context, request: S3Request) -> PutObject:
    """Parses PutObject. Raises S3Error."""
    new = await parse_new_object(context, request)
    expect = write_conditions(request.headers)
    needs = new.needs_to_commit(request.target, expect)
    return PutObject(new.meta, expect, new.origin, needs=needs)


async def put_object(context: Context, request: S3Request, parsed: PutObject) -> Response:
    """PutObject."""
    expect = parsed.expect
    origin = parsed.origin
    imported = None if origin is None else origin.imported
    imported_etag = "" if origin is None else origin.etag
    body = request.body()
    body.ensure_checksum()
    bucket = await find_bucket(request)
    meta = await in_bucket(context, request, parsed.meta, bucket)
    check_importable(origin, bucket)
    meta = with_default_retention(context, request, meta, bucket, origin)
    if expect:
        expect = await stored_conditions(context, bucket, request.key, expect)
        # Fail early to spare the client the upload. The commit checks the preconditions again.
        await context.objects.check(bucket, request.key, expect)
    meta, secret = await with_key(context, meta, request.headers)
    stored = meta  # `summarize` adds the checksum, which is known only after the last byte

    def summarize(size: int) -> BodySummary:
        nonlocal stored
        verified = body.verify(size)
        stored = with_checksum(meta, verified.checksum)
        etag = imported_etag or verified.md5.hex()
        return BodySummary(etag=etag, attributes=encode(stored), imported=imported)

    cause = CauseName.POST if request.head.method == "POST" else CauseName.PUT
    put = PutRequest(
        source=body,
        digests=body.digests,
        summarize=summarize,
        expect=expect,
        is_repeatable=is_replayable(request.raw_body),
        cause=caused_by_write(cause, request, origin),
    )
    version = await store_object(
        context, bucket, request.key, put, secret, meta.encryption, imported_etag
    )
    headers = [
        (b"ETag", quoted(version.etag)),
        *checksum_headers(stored),
        *encryption_headers(stored, is_new=True),
    ]
    headers += new_version_headers(bucket, version) + expiry_headers(bucket, request.key, version)
    return Response(status=200, headers=headers)


async def get_object(context: Context, request: S3Request) -> Response:
    """GetObject."""
    for _ in range(_MAX_TRIES - 1):
        with suppress(SupersededError):
            return await _get_object(context, request)
    return await _get_object(context, request)


async def _get_object(context: Context, request: S3Request) -> Response:
    bucket, stored = await find_to_read(context, request)
    start, stop, headers, status = await _selection(context, request, bucket, stored)
    size = stop - start
    read = describe_read(stored.version)
    reader = await stored.open(start, stop)
    if size <= SMALL_WORK:
        body = await read_body(reader, size)
        return Response(status=status, headers=headers, body=body, read=read)
    return Response(status=status, headers=headers, body=reader, length=size, read=read)


async def read_body(reader: Reader, size: int) -> bytes:
    """Reads a small body completely, and closes the reader."""
    try:
        data = b""
        while len(data) < size:
            buffers = await reader.next()
            if buffers is None:
                break
            data = b"".join((data, *buffers)) if data else b"".join(buffers)
        return data
    finally:
        await reader.aclose()


async def head_object(context: Context, request: S3Request) -> Response:
    """HeadObject."""
    bucket, stored = await find_to_read(context, request)
    start, stop, headers, status = await _selection(context, request, bucket, stored)
    read = describe_read(stored.version)
    return Response(status=status, headers=headers, length=stop - start, read=read)


def describe_read(version: Version) -> ReadVersion:
    """Describes a version that `find_to_read` has returned."""
    return ReadVersion(version.version_id, version.size, version.etag)


async def find_to_read(context: Context, request: S3Request) -> tuple[Bucket, Object]:
    """Returns the bucket and the version that a read addresses, after checking its preconditions. Raises S3Error."""
    bucket = await find_bucket(request)
    stored = await request.access.find_version(request.target)
    stored = await decrypted(context, bucket, request.key, stored, request.headers)
    try:
        check_read(request.headers, stored.version, context.now())
    except S3Error as error:
        if error.code == "NotModified":
            headers = _common_headers(request, bucket, stored.version, {}, context.now())
            error.headers = tuple(headers)
        raise
    return bucket, stored


async def _selection(
    context: Context, request: S3Request, bucket: Bucket, stored: Object
) -> tuple[int, int, list[tuple[bytes, bytes]], int]:
    """Selects the bytes to send (start, stop), the response headers and the status. Raises S3Error."""
    version = stored.version
    meta = decode(version.attributes)
    headers = _common_headers(request, bucket, version, _overrides(context, request), context.now())
    part_number = request.query.get("partNumber")
    range_header = applicable_range(request.headers, version)
    headers += expiry_headers(bucket, request.key, version)
    if version.tiered is not None:
        headers += restore_headers(version.tiered)
    wants_checksum = (request.headers.get(b"x-amz-checksum-mode") or "").upper() == "ENABLED"
    cipher = NO_CIPHER
    if wants_checksum and meta.encryption.algorithm:
        cipher = await digest_cipher(context, meta.encryption, request.headers)
        meta = decrypt_checksum(meta, cipher)
    if part_number is not None:
        if range_header is not None:
            raise S3Error(
                "InvalidRequest", "Cannot specify both Range header and partNumber query parameter"
            )
        start, stop, count, checksum = await _find_part(stored, part_number, meta, cipher)
        if count:
            headers.append((b"x-amz-mp-parts-count", b"%d" % count))
        if wants_checksum:
            headers += checksum
        span: tuple[int, int] | None = (start, stop)
    else:
        span = parse_range(range_header, version.size)
    if span is None:
        if wants_checksum:
            headers += checksum_headers(meta)
        return 0, version.size, headers, 200
    start, stop = span
    if version.size:
        headers.append((b"Content-Range", b"bytes %d-%d/%d" % (start, stop - 1, version.size)))
    return start, stop, headers, 206


def _overrides(context: Context, request: S3Request) -> dict[str, str]:
    """Returns the response headers that the response-* query parameters override. Raises S3Error."""
    if not request.query.pairs:
        return {}
    overrides = {}
    dialect = context.dialect
    for name, header in _OVERRIDES.items():
        value = request.query.get(name)
        if value is None:
            continue
        is_unsigned = not request.identity.access_key
        if is_unsigned and not (dialect and dialect.allows_unsigned_override(header, value)):
            raise S3Error(
                "InvalidRequest",
                "Request specific response headers cannot be used for anonymous GET requests.",
            )
        if _NOT_IN_HEADERS.search(value):
            raise invalid_argument(name, value)
        overrides[header] = value
    return overrides


async def _find_part(
    stored: Object, text: str, meta: ObjectMeta, cipher: DigestCipher
) -> tuple[int, int, int, list[tuple[bytes, bytes]]]:
    """Returns the start and stop of a part, the number of parts, and the part's checksum headers. Raises S3Error.

    For an object that is not multipart, part 1 is the whole object and the number of parts is 0. Parts are numbered
    consecutively from 1, whatever numbers they were uploaded with, because clients request 1 to x-amz-mp-parts-count.
    """
    number = check_part_number(text)
    version = stored.version
    if version.upload_id is None:
        if number != 1:
            raise S3Error("InvalidPartNumber", ActualPartCount=1, PartNumberRequested=number)
        return 0, version.size, 0, checksum_headers(meta)
    parts = await stored.parts()
    if number > len(parts):
        raise S3Error("InvalidPartNumber", ActualPartCount=len(parts), PartNumberRequested=number)
    start = parts.offsets[number - 1]
    part = parts[number - 1]
    checksum = part_checksum_headers(meta, decrypt_part(part.attributes, cipher))
    return start, start + part.size, len(parts), checksum


def check_part_number(text: str) -> int:
    """Parses the number of a part in a query. Raises S3Error."""
    if not (text.isascii() and text.isdecimal() and len(text) <= 5 and 1 <= int(text) <= MAX_PARTS):
        raise invalid_argument(
            "partNumber", text, "Part number must be an integer between 1 and 10000, inclusive"
        )
    return int(text)


def _common_headers(
    request: S3Request, bucket: Bucket, version: Version, overrides: dict[str, str], now: float
) -> list[tuple[bytes, bytes]]:
    status = replication_status(bucket, request.key, version)
    headers = [
        (b"ETag", quoted(version.etag)),
        (b"Last-Modified", last_modified(version, now)),
        *_headers_of(version.attributes, tuple(overrides.items())),
        *_restricted_headers(request, version.attributes),
        *version_headers(bucket, version),
    ]
    if status:
        headers.append((b"x-amz-replication-status", status.encode()))
    # The console must not move a locked object, even for a user who may not read the details of the lock.
    if request.is_delegated and not may_remove(
        decode(version.attributes).lock, now, may_bypass=False
    ):
        headers.append((b"x-amz-storectl-locked", b"true"))
    return headers


def _restricted_headers(request: S3Request, attributes: bytes) -> list[tuple[bytes, bytes]]:
    """Returns the headers about tags, retention and legal hold. As in AWS, each needs its own permission."""
    meta = decode(attributes)
    if not (meta.tags or meta.lock.mode or meta.lock.hold):
        return []
    target = request.target
    read_retention = Need("s3:GetObjectRetention", target.bucket, target.key)
    read_hold = Need("s3:GetObjectLegalHold", target.bucket, target.key)
    groups = (
        (target.reading("Tagging"), tag_headers(meta, request.headers)),
        (read_retention, lock_headers(replace(meta.lock, hold=False))),
        (read_hold, lock_headers(replace(meta.lock, mode=""))),
    )
    headers = []
    for need, group in groups:
        if group and request.access.allows(need, attributes):
            headers += group
    return headers


@memoize(4 * MIB)
def _headers_of(
    attributes: bytes, overrides: tuple[tuple[str, str], ...]
) -> tuple[tuple[bytes, bytes], ...]:
    """Returns the headers that report an object's attributes. They are cached, as many objects have the same."""
    meta = decode(attributes)
    return (
        (b"Accept-Ranges", b"bytes"),
        *response_headers(meta, dict(overrides)),
        *storage_class_headers(meta),
        *encryption_headers(meta),
    )


def expiry_headers(bucket: Bucket, key: bytes, version: Version) -> list[tuple[bytes, bytes]]:
    """Returns the x-amz-expiration header if a lifecycle rule will expire the object."""
    rules = settings_of(bucket).lifecycle
    if not rules or bucket.view is not None:  # no rule applies to a snapshot
        return []
    due = expiry(rules, key.decode(), facts_of(version))
    if due is None:
        return []
    seconds, rule_id = due
    when = http_date(int(seconds)).decode()
    rule = quote(rule_id)
    return [(b"x-amz-expiration", f'expiry-date="{when}", rule-id="{rule}"'.encode())]


def quoted(etag: str) -> bytes:
    """Quotes an ETag for a header."""
    return f'"{etag}"'.encode()


class DeleteObject(Parsed, frozen=True):
    """The arguments of DeleteObject."""

    expect: tuple[Precondition, ...]
    origin: Origin | None  # of a delete marker that is imported


async def parse_delete_object(_context: Context, request: S3Request) -> DeleteObject:
    """Parses DeleteObject. Raises S3Error."""
    expect = list(write_conditions(request.headers))
    for name, parse in _DELETE_CONDITIONS.items():
        value = request.headers.get(name.encode())
        if value is not None:
            expect.append(parse(value, name))
    needs = deletion_needs(request.target, expect)
    origin = origin_of_headers(request.headers)
    if origin is not None:
        needs.append(Need(MAY_IMPORT_MARKER, request.bucket, request.key))
    return DeleteObject(tuple(expect), origin, needs=needs)


async def delete_object(context: Context, request: S3Request, parsed: DeleteObject) -> Response:
    """DeleteObject. Without conditions, it also succeeds if the key or version does not exist."""
    version_id = request.target.version_id
    bucket = await find_bucket(request)
    if parsed.origin is None:
        deleted, effect = await remove_with_effect(
            context, request, bucket, request.key, parsed.expect, version_id
        )
    else:
        keeps_marker = bucket.names_versions or parsed.origin.imported.is_inserted
        if version_id is not None or parsed.expect or not keeps_marker:
            raise S3Error(
                "InvalidRequest",
                "A delete marker is imported without a version id or conditions, into a bucket with versioning "
                "enabled.",
            )
        check_importable(parsed.origin, bucket)
        effect = "deleted"
        deleted = await context.objects.delete(
            bucket,
            request.key,
            imported=parsed.origin.imported,
            cause=caused_by_write(CauseName.DELETE, request, parsed.origin),
        )
    headers = []
    if deleted is not None and deleted.delete_marker:  # a marker was inserted, or removed by its id
        headers += [DELETE_MARKER, (VERSION_ID, version_text(deleted.version_id).encode())]
    elif version_id is not None:
        headers.append((VERSION_ID, version_text(version_id).encode()))
    return Response(status=204, headers=headers, deletion_effects=(effect,))
