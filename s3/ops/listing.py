"""ListObjects, ListObjectsV2 and ListObjectVersions."""

import base64
import binascii
from collections.abc import Callable, Mapping, Sequence
from urllib.parse import quote

import msgspec
import trio

from cluster.base.errors import CorruptRowError
from cluster.objects.model import (
    NULL_VERSION,
    Bucket,
    Entry,
    Listing,
    VersionEntry,
    VersionListing,
    VersionPosition,
    is_page_due,
    version_text,
)
from s3.buckets.ownership import owner_xml
from s3.encryption.digests import is_encrypted
from s3.errors import S3Error, invalid_argument
from s3.objects.attribute_digests import attribute_digest_xml, position_xml
from s3.objects.etags import ETagCodec, cluster_codec, codec_to_read
from s3.objects.imports import DIGESTS_HEADER
from s3.objects.listed_metadata import listed_metadata_xml
from s3.objects.metadata import STANDARD, checksum_kind_xml, decode, size_of
from s3.objects.restores import read_restore_statuses, restore_status_xml, wants_restore_status
from s3.protocol.messages import Response
from s3.protocol.version_ids import parse_version_id
from s3.protocol.xml import element, text, timestamp, xml_response
from s3.request import Context, Need, Parsed, S3Request, find_bucket, parse_count
from s3.shares import wait_for_turn

_MAX_KEYS = 1000
_PAGE_SECONDS = 5.0  # after which a page is cut short; well below the read timeouts of clients
_ENTRIES_PER_TURN = 128  # that are formatted before other requests may run
_TOKEN_PREFIX = b"1:"  # the version of the token format


class ListParams(msgspec.Struct, frozen=True, kw_only=True):
    """The query parameters that all listings have."""

    prefix: bytes
    delimiter: bytes
    max_keys: int
    encode: Callable[[bytes], str]
    encoding_type: str | None
    shows_restores: bool
    shows_metadata: bool
    shows_digests: bool

    @classmethod
    def of(cls, request: S3Request, limit_name: str = "max-keys") -> ListParams:
        """Parses the query. Raises S3Error."""
        query = request.query
        encoding = query.get("encoding-type") or None
        if encoding not in {None, "url"}:
            raise invalid_argument(
                "encoding-type", encoding, "Invalid Encoding Method specified in Request"
            )
        limit = query.get(limit_name)
        return cls(
            prefix=query_bytes(query.get("prefix")),
            delimiter=query_bytes(query.get("delimiter")),
            max_keys=_MAX_KEYS if not limit else min(parse_count(limit, limit_name), _MAX_KEYS),
            encode=_url if encoding else _plain,
            encoding_type=encoding,
            shows_restores=wants_restore_status(request.headers),
            shows_metadata=query.get("metadata") == "true",
            shows_digests=request.headers.get(DIGESTS_HEADER.encode()) == "true",
        )

    def element(self, name: str, value: bytes | None) -> str:
        """Formats an element with the requested encoding type, or returns "" for None."""
        return "" if value is None else f"<{name}>{self.encode(value)}</{name}>"


class ListRequest(Parsed, frozen=True):
    """The arguments that the listings of objects and of versions have in common."""

    params: ListParams


async def parse_list(_context: Context, request: S3Request) -> ListRequest:
    """Parses ListObjects, ListObjectsV2 and ListObjectVersions. Raises S3Error."""
    params = ListParams.of(request)
    arguments = {"s3:prefix": params.prefix.decode("utf-8", "surrogateescape")}
    if params.delimiter:
        arguments["s3:delimiter"] = params.delimiter.decode("utf-8", "surrogateescape")
    if request.query.get("max-keys"):
        arguments["s3:max-keys"] = str(params.max_keys)
    return ListRequest(params, needs=[request.target.given(arguments)])


def page_deadline() -> float:
    """Returns the Trio time at which a listing that begins now should return what it has."""
    return trio.current_time() + _PAGE_SECONDS


def query_bytes(value: str | None) -> bytes:
    """Returns the bytes of a key, prefix or delimiter in a query."""
    return b"" if value is None else value.encode("utf-8", "surrogateescape")


def _url(key: bytes) -> str:
    return quote(key, safe="/-_.~*")


def _plain(key: bytes) -> str:
    return text(key.decode("utf-8", "replace"))


async def _page(context: Context, bucket: Bucket, params: ListParams, start: bytes) -> Listing:
    """Reads a page, which is full unless it is the last one or the drives are slow.

    The store's `resume` does not say whether another key follows, so one extra key is requested.
    """
    if params.max_keys == 0:
        return Listing(entries=(), resume=None)
    entries: list[Entry] = []
    resume: bytes | None = max(start, params.prefix)
    deadline = page_deadline()
    while resume is not None:
        try:
            page = await context.objects.list(
                bucket,
                prefix=params.prefix,
                delimiter=params.delimiter,
                start=resume,
                limit=params.max_keys + 1 - len(entries),
                deadline=deadline,
            )
        except CorruptRowError:
            if not entries:
                raise
            return Listing(entries=tuple(entries), resume=resume)  # only the next page fails
        entries += await _with_client_etags(context, bucket, page.entries)
        is_cut = page.resume is not None and is_page_due(len(entries), deadline)
        if is_cut or len(entries) > params.max_keys:
            following = entries.pop()
            return Listing(entries=tuple(entries), resume=following.key)
        resume = page.resume
    return Listing(entries=tuple(entries), resume=None)


async def _with_client_etags(
    context: Context, bucket: Bucket, entries: Sequence[Entry]
) -> Sequence[Entry]:
    """Decrypts the ETags of the current versions that are stored encrypted."""
    if not any(entry.versions and is_encrypted(entry.versions[0].etag) for entry in entries):
        return entries
    codec = await cluster_codec(context, bucket)
    return [
        Entry(
            key=entry.key,
            versions=tuple(codec.shown(entry.key, version) for version in entry.versions[:1]),
        )
        for entry in entries
    ]


def _after_key(key: bytes, params: ListParams) -> bytes:
    """Returns where a listing resumes after a marker, which is either a key or a common prefix."""
    if not key:
        return b""
    if params.delimiter and key.startswith(params.prefix):
        cut = key.find(params.delimiter, len(params.prefix))
        if cut >= 0 and cut + len(params.delimiter) == len(key):
            # The marker is a common prefix, so all keys under it are skipped. UTF-8 never contains 0xff.
            return key + b"\xff"
    return key + b"\0"


def _contents(
    entry: Entry, params: ListParams, bucket: Bucket, optional: str, *, with_owner: bool
) -> str:
    version = entry.versions[0]
    meta = decode(version.attributes)
    owner = owner_xml(bucket, meta) if with_owner else ""
    checksum = checksum_kind_xml(meta)
    return (
        f"<Contents><Key>{params.encode(entry.key)}</Key><LastModified>{timestamp(version.mtime_ms)}</LastModified>"
        f'<ETag>"{version.etag}"</ETag>{checksum}<Size>{size_of(version)}</Size>{owner}'
        f"<StorageClass>{meta.storage_class or STANDARD}</StorageClass>{optional}</Contents>"
    )


async def _need_of_entry(request: S3Request, key: bytes, version_id: bytes | None) -> Need:
    await trio.lowlevel.checkpoint()  # policies are evaluated for each of up to 1,000 entries
    return Need(request.target.action, request.bucket, key, version_id)


async def _entries(
    context: Context, request: S3Request, listing: Listing, params: ListParams, *, with_owner: bool
) -> str:
    bucket = await find_bucket(request)
    restores: Mapping[bytes, str] = {}
    if params.shows_restores:
        restores = await read_restore_statuses(context, bucket, listing.entries)
    contents = []
    for number, entry in enumerate(listing.entries, 1):
        if number % _ENTRIES_PER_TURN == 0:
            await wait_for_turn()
        if not entry.is_prefix:
            optional = restores.get(entry.key, "")
            if params.shows_metadata:
                need = await _need_of_entry(request, entry.key, None)
                optional += listed_metadata_xml(request.access, need, entry.versions[0].attributes)
            contents.append(_contents(entry, params, bucket, optional, with_owner=with_owner))
    prefixes = [
        f"<CommonPrefixes><Prefix>{params.encode(entry.key)}</Prefix></CommonPrefixes>"
        for entry in listing.entries
        if entry.is_prefix
    ]
    return "".join(contents + prefixes)


async def list_objects_v1(context: Context, request: S3Request, parsed: ListRequest) -> Response:
    """ListObjects."""
    params = parsed.params
    marker = query_bytes(request.query.get("marker"))
    bucket = await find_bucket(request)
    listing = await _page(context, bucket, params, _after_key(marker, params))
    truncated = listing.resume is not None
    xml = element("Name", request.bucket) + params.element("Prefix", params.prefix)
    xml += params.element("Marker", marker)
    # Without a delimiter, AWS leaves the marker out, but the clients of MinIO rely on it.
    if truncated and (params.delimiter or context.dialect is not None):
        xml += params.element("NextMarker", listing.entries[-1].key)
    xml += element("MaxKeys", params.max_keys)
    xml += params.element("Delimiter", params.delimiter or None)
    xml += element("EncodingType", params.encoding_type) + element("IsTruncated", truncated)
    xml += await _entries(context, request, listing, params, with_owner=True)
    return xml_response("ListBucketResult", xml)


async def list_objects_v2(context: Context, request: S3Request, parsed: ListRequest) -> Response:
    """ListObjectsV2."""
    params = parsed.params
    token = request.query.get("continuation-token")
    start_after = request.query.get("start-after")
    start = decode_continuation(token) if token else _after_key(query_bytes(start_after), params)
    bucket = await find_bucket(request)
    listing = await _page(context, bucket, params, start)
    xml = element("Name", request.bucket) + params.element("Prefix", params.prefix)
    xml += element("MaxKeys", params.max_keys)
    xml += params.element("Delimiter", params.delimiter or None)
    xml += element("EncodingType", params.encoding_type) + element("KeyCount", len(listing.entries))
    xml += element("ContinuationToken", token)
    if start_after is not None:
        xml += params.element("StartAfter", query_bytes(start_after))
    xml += element("IsTruncated", listing.resume is not None)
    if listing.resume is not None:
        xml += element("NextContinuationToken", encode_continuation(listing.resume))
    with_owner = request.query.get("fetch-owner") == "true"
    xml += await _entries(context, request, listing, params, with_owner=with_owner)
    return xml_response("ListBucketResult", xml)


def encode_continuation(resume: bytes) -> str:
    """Encodes the start of the next page as an opaque continuation token. The server keeps no state."""
    return base64.urlsafe_b64encode(_TOKEN_PREFIX + resume).decode()


def decode_continuation(token: str) -> bytes:
    """Decodes a continuation token. Raises S3Error InvalidArgument."""
    try:
        raw = base64.b64decode(token, altchars=b"-_", ignorechars=b"")
    except binascii.Error, ValueError:
        raw = b""
    if not raw.startswith(_TOKEN_PREFIX) or len(raw) > 4096:
        raise S3Error(
            "InvalidArgument",
            "The continuation token provided is incorrect",
            ArgumentName="continuation-token",
        )
    return raw[len(_TOKEN_PREFIX) :]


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
    start = VersionPosition(_after_key(marker, params))
    if version_marker:
        start = VersionPosition(marker, parse_version_id(version_marker, "version-id-marker"))
    bucket = await find_bucket(request)
    listing = VersionListing(entries=(), resume=None)
    if params.max_keys:
        listing = await context.objects.list_versions(
            bucket,
            prefix=params.prefix,
            delimiter=params.delimiter,
            start=start,
            limit=params.max_keys,
            deadline=page_deadline(),
        )
    xml = element("Name", request.bucket) + params.element("Prefix", params.prefix)
    xml += params.element("KeyMarker", marker) + element("VersionIdMarker", version_marker or "")
    xml += _next_markers(listing, params)
    xml += element("MaxKeys", params.max_keys)
    xml += params.element("Delimiter", params.delimiter or None)
    xml += element("EncodingType", params.encoding_type)
    xml += element("IsTruncated", listing.resume is not None)
    stored = (entry.version.etag for entry in listing.entries if entry.version is not None)
    codec = await codec_to_read(context, bucket, stored)
    now = context.earliest_now()
    rows = []
    for number, entry in enumerate(listing.entries, 1):
        if number % _ENTRIES_PER_TURN == 0:
            await wait_for_turn()
        if entry.version is not None:
            rows.append(await _row(request, entry, params, bucket, codec, now))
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
        # The marker is the order key even where the id is not, as the version may be gone before the next page.
        xml += element("NextVersionIdMarker", version_text(listing.resume.behind))
    return xml


async def _row(
    request: S3Request,
    entry: VersionEntry,
    params: ListParams,
    bucket: Bucket,
    codec: ETagCodec,
    now: float,
) -> str:
    version = entry.version
    assert version is not None
    xml = (
        f"<Key>{params.encode(entry.key)}</Key><VersionId>{version_text(version.version_id)}</VersionId>"
        f"<IsLatest>{str(entry.is_latest).lower()}</IsLatest><LastModified>{timestamp(version.mtime_ms)}</LastModified>"
    )
    if params.shows_digests:
        xml += position_xml(version)
    meta = decode(version.attributes)
    owner = owner_xml(bucket, meta)
    if version.delete_marker:
        return f"<DeleteMarker>{xml}{owner}</DeleteMarker>"
    etag = codec.for_client(entry.key, version.etag)
    storage_class = meta.storage_class or STANDARD
    optional = restore_status_xml(version.tiered) if params.shows_restores else ""
    if params.shows_metadata or params.shows_digests:
        need = await _need_of_entry(request, entry.key, version.version_id or NULL_VERSION)
        if params.shows_metadata:
            optional += listed_metadata_xml(request.access, need, version.attributes)
        if params.shows_digests:
            optional += attribute_digest_xml(request.access, need, version.attributes, now)
    return (
        f'<Version>{xml}<ETag>"{etag}"</ETag>{checksum_kind_xml(meta)}<Size>{size_of(version)}</Size>{owner}'
        f"<StorageClass>{storage_class}</StorageClass>{optional}</Version>"
    )
