"""ListObjectVersions: lists versions and delete markers in order of the keys, the newest of each key first."""

from cluster.objects.model import Bucket, VersionEntry, VersionListing, VersionPlace
from s3.buckets.ownership import owner_xml
from s3.errors import S3Error
from s3.etags import ETagCodec, codec_to_read
from s3.messages import Response
from s3.object_meta import STANDARD, decode, size_of
from s3.ops.listing import ListParams, ListRequest, after_key, query_bytes
from s3.request import Context, S3Request, find_bucket
from s3.versions import parse_version_id, version_text
from s3.xml import element, timestamp, xml_response


async def list_object_versions(
    context: Context, request: S3Request, parsed: ListRequest
) -> Response:
    """ListObjectVersions. In a bucket without versioning it lists every object as its null version."""
    params = parsed.params
    marker = query_bytes(request.query.get("key-marker"))
    version_marker = request.query.get("version-id-marker")
    if version_marker and not marker:
        raise S3Error(
            "InvalidArgument",
            "A version-id marker cannot be specified without a key marker.",
            ArgumentName="version-id-marker",
        )
    start = VersionPlace(after_key(marker, params))
    if version_marker:
        start = VersionPlace(marker, parse_version_id(version_marker, "version-id-marker"))
    bucket = await find_bucket(request)
    listing = VersionListing(entries=(), resume=None)
    if params.max_keys:
        listing = await context.objects.list_versions(
            bucket,
            prefix=params.prefix,
            delimiter=params.delimiter,
            start=start,
            limit=params.max_keys,
        )
    xml = element("Name", request.bucket) + params.element("Prefix", params.prefix)
    xml += params.element("KeyMarker", marker) + element("VersionIdMarker", version_marker or "")
    xml += _next_markers(listing, params)
    xml += element("MaxKeys", params.max_keys)
    xml += params.element("Delimiter", params.delimiter or None)
    xml += element("EncodingType", params.encoding_type)
    xml += element("IsTruncated", str(listing.resume is not None).lower())
    stored = (entry.version.validator for entry in listing.entries if entry.version is not None)
    codec = await codec_to_read(context, bucket, stored)
    rows = [
        _row(entry, params, bucket, codec) for entry in listing.entries if entry.version is not None
    ]
    rows += [
        f"<CommonPrefixes>{params.element('Prefix', entry.key)}</CommonPrefixes>"
        for entry in listing.entries
        if entry.version is None
    ]
    return xml_response("ListVersionsResult", "".join([xml, *rows]))


def _next_markers(listing: VersionListing, params: ListParams) -> str:
    if listing.resume is None:
        return ""
    last = listing.entries[-1]
    xml = params.element("NextKeyMarker", last.key)
    if listing.resume.behind is not None:
        # The null version is named by its place, too: until the next page it may be replaced or gone.
        xml += element("NextVersionIdMarker", version_text(listing.resume.behind))
    return xml


def _row(entry: VersionEntry, params: ListParams, bucket: Bucket, codec: ETagCodec) -> str:
    version = entry.version
    assert version is not None
    xml = (
        f"<Key>{params.encode(entry.key)}</Key><VersionId>{version_text(version.version_id)}</VersionId>"
        f"<IsLatest>{str(entry.is_latest).lower()}</IsLatest><LastModified>{timestamp(version.mtime_ms)}</LastModified>"
    )
    meta = decode(version.attributes)
    owner = owner_xml(bucket, meta)
    if version.delete_marker:
        return f"<DeleteMarker>{xml}{owner}</DeleteMarker>"
    etag = codec.for_client(entry.key, version.validator)
    storage_class = meta.storage_class or STANDARD
    return (
        f'<Version>{xml}<ETag>"{etag}"</ETag><Size>{size_of(version)}</Size>{owner}'
        f"<StorageClass>{storage_class}</StorageClass></Version>"
    )
