"""CompleteMultipartUpload, which validates the list of parts and commits them as an object."""

import hashlib
import itertools
import re
from collections.abc import Sequence

import attrs
import msgspec
from msgspec.structs import replace

from cluster.base.errors import NotFoundError
from cluster.base.fair_budget import holding
from cluster.base.ids import UploadId
from cluster.objects.model import (
    BodySummary,
    Bucket,
    Part,
    PartChoice,
    Precondition,
    Upload,
    Version,
)
from s3.authorization.arguments import condition_arguments, condition_needs
from s3.buckets.ownership import bucket_owner_id, check_acl
from s3.buckets.settings import settings_of
from s3.encryption.digests import NO_CIPHER, DigestCipher
from s3.errors import S3Error, invalid_argument
from s3.objects.causes import CauseName, caused_by_write
from s3.objects.encrypted import (
    codec_to_write,
    digest_cipher,
    part_etag,
    part_size,
    stored_part_etag,
)
from s3.objects.etags import ETagCodec, codec_to_read, reveal_conditions, stored_conditions
from s3.objects.imports import MAY_IMPORT, Origin
from s3.objects.metadata import (
    ObjectMeta,
    PartMeta,
    check_repeated,
    checksum_headers,
    checksum_xml,
    decode,
    decrypt_checksum,
    decrypt_part,
    encode,
    encryption_headers,
)
from s3.ops.multipart import upload_id, upload_meta
from s3.ops.new_objects import CREATES, check_importable, with_default_retention
from s3.ops.objects import MAX_PARTS, expiry_headers
from s3.protocol.checksums import ALGORITHMS, DEFAULT_ALGORITHM, FULL_OBJECT, combine
from s3.protocol.documents import parse_document
from s3.protocol.messages import Headers, Response
from s3.protocol.preconditions import etags, write_conditions
from s3.protocol.version_ids import new_version_headers
from s3.protocol.xml import element, xml_response
from s3.request import Context, Parsed, S3Request, find_bucket, parse_large_body

MIN_PART_BYTES = 5 << 20
_PARTS_AT_ONCE = 500  # a longer list is processed in a thread
MAX_COMPLETE_BYTES = 4 << 20  # 400 bytes for each of 10,000 parts


class _Listed(msgspec.Struct, frozen=True):
    """A part as the request lists it."""

    choice: PartChoice
    checksums: dict[str, str]


class _Announced(msgspec.Struct, frozen=True):
    """The size and checksums that the request expects of the object."""

    checksums: list[tuple[str, str]]  # algorithm and value
    kind: str | None
    size: str | None

    @classmethod
    def of(cls, headers: Headers) -> _Announced:
        checksums = []
        for name, algorithm in ALGORITHMS.items():
            if (value := headers.get(algorithm.header)) is not None:
                checksums.append((name, value))
        kind = headers.get(b"x-amz-checksum-type")
        return cls(checksums, kind, headers.get(b"x-amz-mp-object-size"))

    def check(self, meta: ObjectMeta, size: int) -> None:
        """Raises S3Error if the object differs from what the request announced."""
        if self.size is not None and self.size != str(size):
            raise S3Error("InvalidRequest", f"The object has {size} bytes, not {self.size}.")
        if self.kind is not None and self.kind.upper() != meta.checksum_type:
            raise S3Error("InvalidRequest", "The upload was created with another checksum type.")
        for name, announced in self.checksums:
            if name != meta.checksum:
                raise S3Error("InvalidRequest", f"The upload was not created with {name}.")
            value = meta.checksum_value
            known = value if "-" in announced else value.partition("-")[0]
            if announced != known:
                raise S3Error(
                    "BadDigest", "The checksum you specified did not match the calculated checksum."
                )


def parse_complete(body: bytes) -> list[_Listed]:
    """Parses the list of parts. Raises S3Error."""
    root = parse_document(body, "CompleteMultipartUpload")
    listed = []
    for node in root.all("Part"):
        number = node.get("PartNumber")
        etag = node.get("ETag")
        if number is None or etag is None or not re.fullmatch(r"[0-9]{1,5}", number):
            raise S3Error("MalformedXML")
        if not 1 <= int(number) <= MAX_PARTS:
            raise invalid_argument("partNumber", number, "PartNumber must be >= 1 and <= 10000.")
        checksums = {}
        for name in ALGORITHMS:
            if (value := node.get(f"Checksum{name}")) is not None:
                checksums[name] = value
        if not all(checksums.values()):
            raise S3Error("InvalidPart", PartNumber=number, ETag=etag)
        listed.append(_Listed(PartChoice(number=int(number), etag=etags(etag)[0]), checksums))
    if not listed or len(listed) > MAX_PARTS:
        raise S3Error("MalformedXML")
    numbers = [part.choice.number for part in listed]
    if any(earlier >= later for earlier, later in itertools.pairwise(numbers)):
        raise S3Error("InvalidPartOrder")
    return listed


class CompleteMultipartUpload(Parsed, frozen=True):
    """The arguments of CompleteMultipartUpload, with the attributes of its upload if that is still open."""

    upload: UploadId
    expect: tuple[Precondition, ...]
    listed: Sequence[_Listed]
    opened: ObjectMeta | None


async def parse_complete_upload(context: Context, request: S3Request) -> CompleteMultipartUpload:
    """Parses CompleteMultipartUpload, and reads its upload. Raises S3Error, NotFoundError("bucket")."""
    upload = upload_id(request)
    expect = write_conditions(request.headers)
    listed = await parse_large_body(context, parse_complete, await _complete_body(request))
    bucket = await find_bucket(request)
    opened = await _find_upload(context, bucket, request.key, upload)
    if opened is not None:
        expect += await reveal_conditions(context, bucket, request.key, opened.expect)
    needs = condition_needs(request.target, expect)
    # Without an open upload nothing can be written, and the request can only repeat an earlier result.
    if opened is not None:
        need = request.target.given(opened.arguments | CREATES | condition_arguments(expect))
        needs.append(need)
        if opened.origin is not None:
            needs.append(replace(need, action=MAY_IMPORT))
        opened = replace(opened, arguments={}, initiator="", expect=())
    return CompleteMultipartUpload(upload, expect, listed, opened, needs=needs)


@attrs.frozen(kw_only=True)
class _Assembly:
    """What is needed to make an object of the listed parts.

    Attributes:
        meta: The attributes of the new object, as far as they do not depend on the parts.
        origin: What the object keeps, if it is imported from another store.
        cipher: For the checksums of an encrypted upload, and for the ETags of its parts.
        codec: For the ETag of the object.
    """

    request: S3Request
    listed: Sequence[_Listed]
    announced: _Announced
    meta: ObjectMeta
    origin: Origin | None
    cipher: DigestCipher
    codec: ETagCodec

    def choose_parts(self) -> list[PartChoice]:
        """Returns the listed parts with their ETags in the form in which they are stored."""
        choices = []
        for part in self.listed:
            number = part.choice.number
            etag = stored_part_etag(self.meta.encryption, self.cipher, number, part.choice.etag)
            choices.append(PartChoice(number=number, etag=etag))
        return choices

    def summarize(self, _upload: Upload, parts: Sequence[Part]) -> BodySummary:
        """Checks the stored parts against the request, and describes the object. Raises S3Error."""
        part_metas = [decrypt_part(part.attributes, self.cipher) for part in parts]
        sizes = [part_size(part) for part in parts]
        _check_parts(self.request, self.listed, part_metas, sizes)
        meta = _with_combined_checksum(self.meta, part_metas, sizes)
        self.announced.check(meta, sum(sizes))
        if meta.encryption.algorithm:
            meta = replace(
                meta,
                encryption=replace(meta.encryption, size=sum(sizes)),
                checksum_value=self.cipher.encrypt(meta.checksum_value),
            )
        if self.origin is not None and self.origin.etag:
            etag = self.origin.etag
        else:
            etag = _multipart_etag([part_etag(self.cipher, part) for part in parts])
        return BodySummary(
            etag=self.codec.for_store(self.request.key, etag),
            attributes=encode(meta),
            imported=None if self.origin is None else self.origin.imported,
        )


async def complete_multipart_upload(
    context: Context, request: S3Request, parsed: CompleteMultipartUpload
) -> Response:
    """CompleteMultipartUpload.

    A retry of a successful request gets the same response. If the upload was completed with other parts, the error is
    NoSuchUpload.
    """
    bucket = await find_bucket(request)
    expect = await stored_conditions(context, bucket, request.key, parsed.expect)
    assembly = await _prepare_assembly(context, request, bucket, parsed)
    await request.keep_client_waiting(
        encryption_headers(assembly.meta), makes_version=bucket.names_versions
    )
    if len(parsed.listed) <= _PARTS_AT_ONCE:
        choices = assembly.choose_parts()
    else:
        choices = await context.offload(assembly.choose_parts)
    try:
        async with holding(context.shares.completions):
            version = await context.objects.complete_upload(
                bucket,
                request.key,
                parsed.upload,
                choices,
                assembly.summarize,
                expect,
                cause=caused_by_write(CauseName.MULTIPART, request, assembly.origin),
            )
    except NotFoundError as error:
        if error.kind != "part":
            raise
        by_number = {str(part.choice.number): part.choice for part in parsed.listed}
        raise _invalid_part(request, by_number[error.name]) from None
    codec = await codec_to_read(context, bucket, [version.etag])
    etag = codec.for_client(request.key, version.etag)
    # For a completed upload, the store returns its version whatever parts are listed. Only an imported ETag does not
    # show whether they are the same.
    is_imported = assembly.origin is not None or version.is_imported
    if not is_imported and not _is_made_of(etag, parsed.listed):
        raise NotFoundError("upload")
    return await _completion_response(context, request, bucket, version, etag)


async def _prepare_assembly(
    context: Context, request: S3Request, bucket: Bucket, parsed: CompleteMultipartUpload
) -> _Assembly:
    """Checks the upload against the request and the bucket's present settings, and finds its keys. Raises S3Error."""
    announced = _Announced.of(request.headers)
    opened = parsed.opened or ObjectMeta()
    # The bucket may have begun to refuse this ACL since the upload was created.
    check_acl(settings_of(bucket), opened.acl, bucket_owner_id(bucket))
    cipher = NO_CIPHER
    if parsed.opened is not None:
        check_repeated(opened, request.headers)
        # As in S3, the customer's key is required only where the client cares about a checksum.
        needs_key = bool(opened.checksum or announced.checksums or announced.kind)
        cipher = await digest_cipher(
            context, opened.encryption, request.headers, needs_key=needs_key
        )
    origin = opened.origin
    check_importable(origin, bucket)
    meta = with_default_retention(context, request, replace(opened, origin=None), bucket, origin)
    imported_etag = "" if origin is None else origin.etag
    codec = await codec_to_write(context, bucket, meta.encryption, imported_etag)
    return _Assembly(
        request=request,
        listed=parsed.listed,
        announced=announced,
        meta=meta,
        origin=origin,
        cipher=cipher,
        codec=codec,
    )


async def _completion_response(
    context: Context, request: S3Request, bucket: Bucket, version: Version, etag: str
) -> Response:
    """Describes the stored version, so that a retry gets the same response. `etag` is the one that clients see."""
    xml = element("Location", request.head.origin + request.head.path.decode("latin-1"))
    xml += element("Bucket", request.bucket) + element("Key", request.key.decode())
    xml += f'<ETag>"{etag}"</ETag>'
    meta = decode(version.attributes)
    if meta.encryption.algorithm:
        cipher = await digest_cipher(context, meta.encryption, request.headers, needs_key=False)
        meta = decrypt_checksum(meta, cipher)
    xml += checksum_xml(meta)
    return xml_response(
        "CompleteMultipartUploadResult",
        xml,
        *checksum_headers(meta),
        *encryption_headers(meta),
        *new_version_headers(bucket, version),
        *expiry_headers(bucket, request.key, version),
    )


async def _find_upload(
    context: Context, bucket: Bucket, key: bytes, upload: UploadId
) -> ObjectMeta | None:
    """Returns the attributes of an upload, or None if it is no longer open, as is the case for a retry."""
    try:
        return upload_meta(await context.objects.get_upload(bucket, key, upload))
    except NotFoundError as error:
        if error.kind != "upload":
            raise
        return None


def _multipart_etag(part_etags: Sequence[str]) -> str:
    joined = b"".join(map(bytes.fromhex, part_etags))
    return f"{hashlib.md5(joined, usedforsecurity=False).hexdigest()}-{len(part_etags)}"


def _is_made_of(etag: str, listed: Sequence[_Listed]) -> bool:
    try:
        return etag == _multipart_etag([part.choice.etag for part in listed])
    except ValueError:  # a listed ETag is not hexadecimal
        return False


def _with_combined_checksum(
    meta: ObjectMeta, parts: Sequence[PartMeta], sizes: Sequence[int]
) -> ObjectMeta:
    """Adds the object's checksum, unless the parts' checksums are encrypted with an SSE-C key that was not sent."""
    values = [part.value if meta.checksum else part.default_value for part in parts]
    if not all(values):
        return meta
    if not meta.checksum:
        meta = replace(meta, checksum=DEFAULT_ALGORITHM.name, checksum_type=FULL_OBJECT)
    pairs = list(zip(values, sizes, strict=True))
    return replace(
        meta, checksum_value=combine(ALGORITHMS[meta.checksum], meta.checksum_type, pairs)
    )


async def _complete_body(request: S3Request) -> bytes:
    # The checksum headers of this request are about the object, not about its body: only the signature of the body is
    # checked.
    if request.raw_body.length is not None and request.raw_body.length > MAX_COMPLETE_BYTES:
        raise S3Error("MaxMessageLengthExceeded", MaxMessageLengthBytes=MAX_COMPLETE_BYTES)
    return await request.body(with_checksum=False).read_all(MAX_COMPLETE_BYTES)


def _check_parts(
    request: S3Request, listed: Sequence[_Listed], parts: Sequence[PartMeta], sizes: Sequence[int]
) -> None:
    for listed_part, size in zip(listed[:-1], sizes[:-1], strict=True):
        if size < MIN_PART_BYTES:
            raise S3Error(
                "EntityTooSmall",
                ProposedSize=size,
                MinSizeAllowed=MIN_PART_BYTES,
                PartNumber=listed_part.choice.number,
                ETag=listed_part.choice.etag,
            )
    for listed_part, part in zip(listed, parts, strict=True):
        if not (part.value or part.default_value):
            continue  # encrypted with a customer's key that was not sent; the ETag identifies the part
        known = {DEFAULT_ALGORITHM.name: part.default_value, part.checksum: part.value}
        if any(known.get(name) != value for name, value in listed_part.checksums.items()):
            raise _invalid_part(request, listed_part.choice)


def _invalid_part(request: S3Request, choice: PartChoice) -> S3Error:
    return S3Error(
        "InvalidPart",
        UploadId=request.query.get("uploadId"),
        PartNumber=choice.number,
        ETag=choice.etag,
    )
