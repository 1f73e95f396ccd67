"""GetObjectAttributes: the ETag, checksum, size, storage class and parts of an object."""

from bisect import bisect_right

from cluster.objects.model import PartOutline
from cluster.objects.part_index import PartIndex
from s3.encryption.digests import NO_CIPHER, DigestCipher
from s3.errors import S3Error
from s3.objects.encrypted import digest_cipher
from s3.objects.metadata import (
    STANDARD,
    checksum_xml,
    decode,
    decrypt_checksum,
    decrypt_part,
    part_checksum_xml,
)
from s3.ops.objects import describe_read, find_to_read
from s3.protocol.messages import Response
from s3.protocol.preconditions import (
    last_modified,
)
from s3.protocol.version_ids import (
    version_headers,
)
from s3.protocol.xml import element, xml_response
from s3.request import Context, Parsed, S3Request, parse_count


class GetAttributes(Parsed, frozen=True):
    """The arguments of GetObjectAttributes."""

    wanted: set[str]


async def parse_get_attributes(_context: Context, request: S3Request) -> GetAttributes:
    """Parses GetObjectAttributes, which also needs the permission to read the object. Raises S3Error."""
    wanted = {
        name.strip()
        for value in request.headers.all(b"x-amz-object-attributes")
        for name in value.decode("latin-1").split(",")
    }
    known = {"ETag", "Checksum", "ObjectParts", "StorageClass", "ObjectSize"}
    if not wanted or not wanted <= known:
        raise S3Error(
            "InvalidArgument",
            "Invalid attribute name specified.",
            ArgumentName="x-amz-object-attributes",
        )
    return GetAttributes(wanted, needs=[request.target, request.target.reading()])


async def get_object_attributes(
    context: Context, request: S3Request, parsed: GetAttributes
) -> Response:
    """GetObjectAttributes."""
    wanted = parsed.wanted
    bucket, stored = await find_to_read(context, request)
    request.access.check_version(request.target.reading(), stored.version.attributes)
    version = stored.version
    meta = decode(version.attributes)
    xml = ""
    if "ETag" in wanted:
        xml += element("ETag", version.etag)
    cipher = NO_CIPHER
    if wanted & {"Checksum", "ObjectParts"}:
        cipher = await digest_cipher(context, meta.encryption, request.headers)
    if "Checksum" in wanted and meta.checksum_value:
        xml += f"<Checksum>{checksum_xml(decrypt_checksum(meta, cipher))}</Checksum>"
    if "ObjectParts" in wanted and version.upload_id is not None:
        xml += _object_parts(request, await stored.parts(), cipher)
    if "StorageClass" in wanted:
        xml += element("StorageClass", meta.storage_class or STANDARD)
    if "ObjectSize" in wanted:
        xml += element("ObjectSize", version.size)
    modified = (b"Last-Modified", last_modified(version, context.now()))
    headers = modified, *version_headers(bucket, version)
    return xml_response("GetObjectAttributesResponse", xml, *headers, read=describe_read(version))


def _object_parts(request: S3Request, parts: PartIndex[PartOutline], cipher: DigestCipher) -> str:
    limit = min(_count_header(request, b"x-amz-max-parts", 1000), 1000)
    marker = _count_header(request, b"x-amz-part-number-marker", 0)
    first = bisect_right(parts, marker, key=lambda part: part.number)
    rest = range(first, len(parts))
    shown = [parts[index] for index in rest[:limit]]
    xml = element("PartsCount", len(parts)) + element("PartNumberMarker", marker)
    xml += element("MaxParts", limit) + element("IsTruncated", len(rest) > limit)
    if shown:
        xml += element("NextPartNumberMarker", shown[-1].number)
    for part in shown:
        xml += f"<Part>{element('PartNumber', part.number)}{element('Size', part.size)}"
        xml += f"{part_checksum_xml(decrypt_part(part.attributes, cipher))}</Part>"
    return f"<ObjectParts>{xml}</ObjectParts>"


def _count_header(request: S3Request, name: bytes, default: int) -> int:
    value = request.headers.get(name)
    return default if value is None else parse_count(value, name.decode())
