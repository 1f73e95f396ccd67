"""The operations that create, fill, abort and list multipart uploads.

Source: "Uploading and copying objects using multipart upload", S3 User Guide.
"""

import re
from collections.abc import Sequence
from urllib.parse import quote

import msgspec

from cluster.base.ids import UploadId
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Precondition,
    PutRequest,
    Upload,
    UploadInfo,
    is_page_due,
)
from s3.authorization.arguments import condition_needs
from s3.buckets.lifecycle import upload_expiry
from s3.buckets.ownership import initiator_xml
from s3.buckets.settings import settings_of
from s3.errors import S3Error
from s3.objects.encrypted import digest_cipher, encrypting_part, part_etag, part_size, with_key
from s3.objects.etags import conceal_conditions, stored_conditions
from s3.objects.metadata import (
    STANDARD,
    ObjectMeta,
    PartMeta,
    check_repeated,
    checksum_kind_xml,
    decode,
    decrypt_part,
    encode,
    encryption_headers,
    part_checksum_xml,
    part_with_checksums,
)
from s3.ops import objects
from s3.ops.listing import ListParams, page_deadline, query_bytes
from s3.ops.new_objects import PREPARES, check_importable, in_bucket, parse_new_object
from s3.ops.objects import quoted
from s3.protocol.checksums import (
    ALGORITHMS,
    DEFAULT_ALGORITHM,
    Hasher,
    multipart_type,
    named_algorithm,
)
from s3.protocol.messages import Response, http_date
from s3.protocol.preconditions import write_conditions
from s3.protocol.xml import element, timestamp, xml_response
from s3.request import Context, Parsed, S3Request, find_bucket, parse_count

_PAGE = 1000


def upload_id(request: S3Request) -> UploadId:
    """Parses the upload id in the query. Raises S3Error NoSuchUpload for a malformed one."""
    return parse_upload_id(request.query.get("uploadId") or "")


def parse_upload_id(text: str) -> UploadId:
    """Parses an upload id. Raises S3Error NoSuchUpload for a malformed one."""
    if not re.fullmatch(r"[0-9a-f]{32}", text):
        raise S3Error("NoSuchUpload", UploadId=text)
    return UploadId(bytes.fromhex(text))


def part_number(request: S3Request) -> int:
    """Parses the part number in the query. Raises S3Error."""
    return objects.check_part_number(request.query.get("partNumber") or "")


def upload_meta(upload: Upload) -> ObjectMeta:
    """Decodes the metadata that CreateMultipartUpload set for the object."""
    return decode(upload.attributes)


def default_hasher(upload: ObjectMeta) -> Hasher | None:
    """Returns a hasher of the default algorithm for a part, if its upload was created without an algorithm."""
    return None if upload.checksum else DEFAULT_ALGORITHM.new()


def _upload_xml(request: S3Request, upload: UploadId) -> str:
    xml = element("Bucket", request.bucket) + element("Key", request.key.decode())
    return xml + element("UploadId", upload.hex())


def _abort_headers(bucket: Bucket, key: bytes, begun: float) -> list[tuple[bytes, bytes]]:
    due = upload_expiry(settings_of(bucket).lifecycle, key.decode(), begun)
    if due is None:
        return []
    seconds, rule_id = due
    return [
        (b"x-amz-abort-date", http_date(int(seconds))),
        (b"x-amz-abort-rule-id", quote(rule_id).encode()),
    ]


class CreateMultipartUpload(Parsed, frozen=True):
    """The arguments of CreateMultipartUpload."""

    meta: ObjectMeta
    expect: tuple[Precondition, ...]


async def parse_create_upload(context: Context, request: S3Request) -> CreateMultipartUpload:
    """Parses CreateMultipartUpload. Raises S3Error.

    Only this request describes the object. The upload keeps its condition keys, by which the parts and the completion
    are authorized. It also keeps the preconditions, which minio-go sends here and may omit from the completion.
    """
    new = await parse_new_object(context, request)
    expect = write_conditions(request.headers)
    meta = msgspec.structs.replace(new.meta, arguments=new.all_arguments, origin=new.origin)
    needs = new.needs(request.target, PREPARES) + condition_needs(request.target, expect)
    return CreateMultipartUpload(meta, expect, needs=needs)


async def create_multipart_upload(
    context: Context, request: S3Request, parsed: CreateMultipartUpload
) -> Response:
    """CreateMultipartUpload."""
    meta = parsed.meta
    algorithm = named_algorithm(request.headers)
    kind = request.headers.get(b"x-amz-checksum-type")
    headers: list[tuple[bytes, bytes]] = []
    if algorithm is not None:
        meta = msgspec.structs.replace(
            meta, checksum=algorithm.name, checksum_type=multipart_type(algorithm, kind)
        )
        headers += [
            (b"x-amz-checksum-algorithm", algorithm.name.encode()),
            (b"x-amz-checksum-type", meta.checksum_type.encode()),
        ]
    elif kind is not None:
        raise S3Error(
            "InvalidRequest",
            "The x-amz-checksum-type header can only be used with the x-amz-checksum-algorithm header.",
        )
    bucket = await find_bucket(request)
    check_importable(meta.origin, bucket)
    meta = await in_bucket(context, request, meta, bucket)
    meta = msgspec.structs.replace(meta, initiator=request.identity.owner or "anonymous")
    if parsed.expect:
        expect = await stored_conditions(context, bucket, request.key, parsed.expect)
        await context.objects.check(bucket, request.key, expect)
        kept = await conceal_conditions(context, bucket, request.key, parsed.expect)
        meta = msgspec.structs.replace(meta, expect=kept)
    meta, _ = await with_key(context, meta, request.headers)
    headers += encryption_headers(meta, is_new=True)
    headers += _abort_headers(bucket, request.key, context.now())
    upload = await context.objects.create_upload(bucket, request.key, encode(meta))
    xml = _upload_xml(request, upload)
    return xml_response("InitiateMultipartUploadResult", xml, *headers)


class UploadPart(Parsed, frozen=True):
    """The arguments of UploadPart, with the attributes of its upload."""

    upload: UploadId
    number: int
    opened: ObjectMeta


async def parse_upload_part(context: Context, request: S3Request) -> UploadPart:
    """Parses UploadPart, and reads its upload. Raises S3Error, NotFoundError."""
    number = part_number(request)
    upload = upload_id(request)
    bucket = await find_bucket(request)
    opened = upload_meta(await context.objects.get_upload(bucket, request.key, upload))
    check_repeated(opened, request.headers)
    need = request.target.given(opened.arguments | PREPARES)
    return UploadPart(upload, number, opened, needs=[need])


async def upload_part(context: Context, request: S3Request, parsed: UploadPart) -> Response:
    """UploadPart."""
    upload = parsed.upload
    number = parsed.number
    opened = parsed.opened
    body = request.body()
    bucket = await find_bucket(request)
    if opened.checksum:
        body.add_checksum(ALGORITHMS[opened.checksum])
    stored = PartMeta()
    default = default_hasher(opened)

    def summarize(size: int) -> BodySummary:
        nonlocal stored
        verified = body.verify(size)
        stored = part_with_checksums(verified.checksum, default)
        return BodySummary(etag=verified.md5.hex(), attributes=encode(stored))

    digests = body.digests if default is None else [*body.digests, default]
    put = PutRequest(source=body, digests=digests, summarize=summarize)
    encrypting = encrypting_part(context, opened.encryption, number, put, request.headers)
    async with encrypting as (put, cipher):
        part = await context.objects.put_part(bucket, request.key, upload, number, put)
    headers = [(b"ETag", quoted(part_etag(cipher, part))), *encryption_headers(opened)]
    if stored.checksum:
        headers.append((ALGORITHMS[stored.checksum].header, stored.value.encode()))
    return Response(status=200, headers=headers)


async def abort_multipart_upload(context: Context, request: S3Request) -> Response:
    """AbortMultipartUpload."""
    bucket = await find_bucket(request)
    await context.objects.abort_upload(bucket, request.key, upload_id(request))
    return Response(status=204)


async def list_parts(context: Context, request: S3Request) -> Response:
    """ListParts."""
    upload = upload_id(request)
    limit_text = request.query.get("max-parts")
    marker_text = request.query.get("part-number-marker")
    limit = min(parse_count(limit_text, "max-parts") if limit_text else _PAGE, _PAGE)
    after = parse_count(marker_text, "part-number-marker") if marker_text else 0
    bucket = await find_bucket(request)
    opened = await context.objects.get_upload(bucket, request.key, upload)
    meta = upload_meta(opened)
    cipher = await digest_cipher(context, meta.encryption, request.headers, needs_key=False)
    parts, more = await context.objects.list_parts(
        bucket, request.key, upload, after=after, limit=max(limit, 1)
    )
    shown = parts[:limit]
    xml = _upload_xml(request, upload)
    xml += initiator_xml(bucket, meta)
    xml += element("StorageClass", meta.storage_class or STANDARD)
    xml += element("PartNumberMarker", after)
    xml += checksum_kind_xml(meta)
    if shown:
        xml += element("NextPartNumberMarker", shown[-1].part.number)
    xml += element("MaxParts", limit) + element("IsTruncated", more and limit > 0)
    for info in shown:
        checksum = part_checksum_xml(decrypt_part(info.part.attributes, cipher))
        xml += (
            f"<Part>{element('PartNumber', info.part.number)}{element('LastModified', timestamp(info.mtime_ms))}"
            f'<ETag>"{part_etag(cipher, info.part)}"</ETag>{element("Size", part_size(info.part))}{checksum}</Part>'
        )
    headers = _abort_headers(bucket, request.key, opened.mtime_ms / 1000)
    return xml_response("ListPartsResult", xml, *headers)


async def list_multipart_uploads(context: Context, request: S3Request) -> Response:
    """ListMultipartUploads. Uploads are in order of their keys, then of their creation."""
    params = ListParams.of(request, "max-uploads")
    key_marker = query_bytes(request.query.get("key-marker"))
    id_marker = request.query.get("upload-id-marker") or ""
    bucket = await find_bucket(request)
    shown, more = await _collect_uploads(context, bucket, params, key_marker, id_marker)
    xml = element("Bucket", request.bucket)
    xml += params.element("KeyMarker", key_marker)
    xml += element("UploadIdMarker", id_marker)
    if more and shown:
        last_key, last_upload = shown[-1]
        last_id = "" if last_upload is None else last_upload.upload_id.hex()
        xml += params.element("NextKeyMarker", last_key)
        xml += element("NextUploadIdMarker", last_id)
    xml += params.element("Prefix", params.prefix)
    xml += params.element("Delimiter", params.delimiter or None)
    xml += element("EncodingType", params.encoding_type) + element("MaxUploads", params.max_keys)
    xml += element("IsTruncated", more)
    for key, upload in shown:
        if upload is None:
            xml += f"<CommonPrefixes>{params.element('Prefix', key)}</CommonPrefixes>"
        else:
            meta = upload_meta(upload)
            xml += (
                f"<Upload>{params.element('Key', key)}{element('UploadId', upload.upload_id.hex())}"
                f"{initiator_xml(bucket, meta)}{checksum_kind_xml(meta)}"
                f"{element('StorageClass', meta.storage_class or STANDARD)}"
                f"{element('Initiated', timestamp(upload.mtime_ms))}</Upload>"
            )
    return xml_response("ListMultipartUploadsResult", xml)


def _index_after_marker(uploads: Sequence[UploadInfo], key_marker: bytes, id_marker: str) -> int:
    """Returns the index of the first upload after the markers.

    If the upload that they name is no longer open, the listing resumes at the first upload of the marker's key.
    """
    first_of_key = last_of_key = 0
    for index, info in enumerate(uploads):
        if info.key > key_marker:
            break
        last_of_key = index + 1
        if info.key < key_marker:
            first_of_key = index + 1
        elif info.upload.upload_id.hex() == id_marker:
            return index + 1
    return first_of_key if id_marker else last_of_key


async def _collect_uploads(
    context: Context, bucket: Bucket, params: ListParams, key_marker: bytes, id_marker: str
) -> tuple[list[tuple[bytes, Upload | None]], bool]:
    """Returns the rows of a page, and whether more follow. A row without an upload is a common prefix."""
    rows: list[tuple[bytes, Upload | None]] = []
    start = max(key_marker, params.prefix)
    more = True
    deadline = page_deadline()
    # The rest of a common prefix would be read in vain, so batches grow only while they yield rows.
    batch = 1 if params.delimiter else _PAGE
    while more and len(rows) <= params.max_keys:
        if is_page_due(len(rows), deadline):
            return rows[:-1], True
        listed = len(rows)
        limit = min(batch, params.max_keys + 1 - len(rows))
        uploads, more = await context.objects.list_uploads(
            bucket, prefix=params.prefix, start=start, limit=limit, deadline=deadline
        )
        if not uploads:
            break
        start = uploads[-1].key + b"\0"
        first = _index_after_marker(uploads, key_marker, id_marker)
        for info in uploads[first:]:
            cut = info.key.find(params.delimiter, len(params.prefix)) if params.delimiter else -1
            if cut < 0:
                rows.append((info.key, info.upload))
                continue
            prefix = info.key[: cut + len(params.delimiter)]
            start = max(start, prefix + b"\xff")  # UTF-8 never contains 0xff
            is_listed = prefix == key_marker or (rows and rows[-1][0] == prefix)
            if not is_listed:
                rows.append((prefix, None))
        batch = max(1, 2 * (len(rows) - listed))
    is_truncated = 0 < params.max_keys < len(rows)
    return rows[: params.max_keys], is_truncated
