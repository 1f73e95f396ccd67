"""Reads from an S3 server what a migration needs."""

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import NamedTuple

import attrs
import msgspec

from cli.migrate.attributes import has_event_hold
from cli.migrate.cross_check import CheckedListing, find_versions
from cli.migrate.minio.detection import is_minio
from cli.migrate.plan import portable_id
from cli.migrate.provenance import BucketBirth, Provenance
from cli.migrate.report import Finding
from cli.migrate.source import MigrationSource, OriginalVersion, SourceListing
from ext.minio.values import MinioQuota
from ext.remotes.answers import ABSENT, doubting_absence, head, parse_answer
from ext.remotes.attributes import (
    VersionAttributes,
    date_ms,
    lock_of_response,
    read_subresource,
    shows_tags,
    tags_of_tagging,
)
from ext.remotes.listing import KeyListing, ListedVersion
from s3.buckets.provenance import BACKUP
from s3.objects.imports import (
    CREATED_HEADER,
    OTHER_ACCOUNTS,
    PROVENANCE_HEADER,
    SLASHES_HEADER,
    TAKES_IMPORTS,
)
from s3.objects.lock import Lock
from s3.protocol.xml import Element
from s3.remote import RemoteError, RemoteRequest, RemoteResponse, RemoteS3, with_retries

_ABSENT_OR_MARKER = frozenset({404, 405})  # the statuses of a HEAD
_BLANK_IN_GARAGE = frozenset({"cors", "lifecycle", "website"})
_CUSTOMER_KEY = (
    "The source refuses to send this version. That is normal if it is encrypted with a client's key (SSE-C); copy "
    "it with a program that has the key."
)
_ARCHIVED = (
    "This version is archived in the source. To copy it, restore it there, delete any newer versions of its key from "
    "the target, and run the command again."
)
_OTHER_ACCOUNTS = (
    "Other accounts of the source have buckets, which this key cannot see. Copy them with a key of each account, or "
    "with the root keys and --whole-store. To copy only the buckets of this account, name them."
)
ONE_ACCOUNT = "Only the buckets of this key's account were examined. Other accounts may have more."


class _ListedBucket(NamedTuple):
    """The response to HeadBucket and the versioning of a bucket, as they were when its listing began."""

    name: str
    headers: Mapping[str, str]
    versioning: Element | None


class ServerSource(MigrationSource):
    """Any S3 server. `snapshots` has, for some buckets, the name under which their versions are read instead."""

    def __init__(self, server: RemoteS3, snapshots: Mapping[str, str] = frozendict()) -> None:
        self._server = server
        self._snapshots = snapshots
        self.access_key = server.access_key
        self._tag_counts = _TagCounts()
        self._creation_dates: dict[str, str] = {}  # from the last ListBuckets
        self._listed: _ListedBucket | None = None

    async def aclose(self) -> None:
        """Closes the idle connections."""
        await self._server.aclose()

    async def bucket_names(self) -> list[str]:
        """Sends ListBuckets."""
        dates: dict[str, str] = {}
        query: dict[str, str] = {}
        while True:
            request = RemoteRequest("GET", query=query)
            page = await self._server.document(request, "ListAllMyBucketsResult")
            for bucket in page.child("Buckets").all("Bucket"):
                dates[bucket.get("Name") or ""] = bucket.get("CreationDate") or ""
            token = page.get("ContinuationToken")
            if not token or token in query.values():
                self._creation_dates = dates
                return list(dates)
            query = {"continuation-token": token}

    async def unlisted_buckets(self, listed: Sequence[str], /) -> Finding | None:
        """Asks a storectl about its other accounts. It tells only the default account."""
        request = RemoteRequest("GET", headers={OTHER_ACCOUNTS: "ask"})
        headers, _ = await with_retries(partial(self._server.call, request))
        answer = headers.get(OTHER_ACCOUNTS)
        if answer == "true":
            return Finding(is_loss=True, reason=_OTHER_ACCOUNTS, subject="the list of buckets")
        if answer is None and (not listed or await self.has_order_keys(listed[0])):
            return Finding(is_loss=False, reason=ONE_ACCOUNT, subject="the list of buckets")
        return None

    async def birth(self, bucket: str, /, *, is_minio: bool) -> BucketBirth:
        """Asks a storectl, and otherwise uses what `bucket_names` has read."""
        headers = await self._head_bucket(bucket)
        if (created := headers.get(CREATED_HEADER, "")).isdecimal():
            recorded = Provenance.parse(headers.get(PROVENANCE_HEADER, "")) or Provenance()
            return BucketBirth(
                int(created), is_reliable=True, is_backup=BACKUP in recorded.settings
            )
        with suppress(ValueError):
            created_ms = max(0, date_ms(self._creation_dates.get(bucket, "")))
            return BucketBirth(created_ms, is_reliable=is_minio or TAKES_IMPORTS in headers)
        return BucketBirth()

    async def is_minio(self, buckets: Sequence[str], /) -> bool:
        """Judges by the responses."""
        self._tag_counts.is_promised = await is_minio(self._server, buckets)
        return self._tag_counts.is_promised

    async def is_aws(self, bucket: str, /) -> bool:
        """Judges by the name that the server gives itself."""
        return (await self._head_bucket(bucket)).get("server") == "AmazonS3"

    async def has_order_keys(self, bucket: str, /) -> bool:
        """Judges by whether the server takes imports."""
        return TAKES_IMPORTS in await self._head_bucket(bucket)

    async def keeps_slashes(self, bucket: str, /) -> bool:
        """Judges by the setting of a storectl bucket, or else by whether there are such keys."""
        headers = await self._head_bucket(bucket)
        if choice := headers.get(SLASHES_HEADER):
            return choice == "keep"
        try:
            first = await KeyListing(self._server, bucket, "/", page_size=100).next()
        except RemoteError as error:
            if error.is_transient:
                raise
            return False  # it does not allow such a name
        return first is not None and first.key.startswith("/")

    async def _head_bucket(self, bucket: str) -> Mapping[str, str]:
        if self._listed is not None and self._listed.name == bucket:
            return self._listed.headers
        try:
            return await with_retries(partial(head, self._server, RemoteRequest("HEAD", bucket)))
        except RemoteError as error:
            if error.is_transient:
                raise
            return {}

    async def setting(self, bucket: str, name: str) -> Element | None:
        """Takes a sub-resource that the server does not know for an absent one, but not a missing bucket."""
        if name == "versioning" and self._listed is not None and self._listed.name == bucket:
            return self._listed.versioning
        try:
            return await with_retries(partial(self._read_setting, bucket, name))
        except RemoteError as error:
            if error.status in ABSENT and error.code != "NoSuchBucket":
                return None
            raise

    async def _read_setting(self, bucket: str, name: str) -> Element | None:
        answer = await self._get_setting(bucket, name)
        if answer is None:
            # A proxy may give the same answer, so it counts only if it is repeated while the server is there.
            await head(self._server, RemoteRequest("HEAD", bucket))
            answer = await self._get_setting(bucket, name)
        if answer is None:
            return None
        headers, body = answer
        if name == "policy" and body.lstrip().startswith(b"{"):
            return Element(name, body.decode(errors="replace"))
        setting = parse_answer(self._server, headers, body)
        # A server that does not know the sub-resource may list the bucket instead.
        is_absent = setting.name == "ListBucketResult" or not any(map(_has_text, setting.children))
        return None if is_absent else setting

    async def _get_setting(self, bucket: str, name: str) -> tuple[Mapping[str, str], bytes] | None:
        """Returns the headers and the body, or None for the blank answer by which Garage shows absence."""
        may_be_blank = name in _BLANK_IN_GARAGE and not self._server.is_storectl
        request = RemoteRequest("GET", bucket, query={name: ""})
        with doubting_absence():
            try:
                async with self._server.open(request) as answer:
                    body = await self._server.read(answer.body)
            except RemoteError as error:
                if may_be_blank and error.status == 404 and error.is_blank:
                    return None
                raise
        return None if may_be_blank and answer.status == 204 else (answer.headers, body)

    async def quota_bytes(self, bucket: str) -> int:
        """Asks MinIO's admin API."""
        request = RemoteRequest(
            "GET", "minio", "admin/v3/get-bucket-quota", {"bucket": bucket}, is_admin_call=True
        )
        _, body = await with_retries(partial(self._server.call, request))
        try:
            quota = msgspec.json.decode(body, type=MinioQuota)
        except msgspec.MsgspecError as error:
            raise RemoteError(self._server.url, 200, "MalformedJSON", str(error)) from error
        return quota.size or quota.quota

    async def listing(self, bucket: str, report: Callable[[Finding], None], /) -> SourceListing:
        """Checks the listing of versions against that of objects."""
        self._listed = None
        headers = await self._head_bucket(bucket)  # it shows whether the server is storectl
        versioning = await self.setting(bucket, "versioning")
        self._listed = _ListedBucket(bucket, headers, versioning)
        if bucket in self._snapshots:  # only a storectl has them, whose listings agree
            return KeyListing(self._server, self._snapshots[bucket], wants_digests=True)
        return CheckedListing(self._server, bucket, report, versioning is not None)

    async def unchecked_listing(self, bucket: str, /) -> SourceListing:
        """Lists only the versions."""
        return KeyListing(self._server, bucket)

    async def versions(self, bucket: str, key: str) -> list[ListedVersion]:
        """Lists the key."""
        return await find_versions(self._server, self._snapshots.get(bucket, bucket), key)

    async def serves_unlisted(
        self, bucket: str, key: str, copies: Sequence[ListedVersion], /
    ) -> bool:
        """Sends HEADs. MinIO lists nothing below a key that has a version, such as a/b if there is an object a."""
        ids = [portable_id(copy, is_suspended=False) for copy in copies if not copy.is_marker]
        queries = [{}, *({"versionId": version_id} for version_id in ids if version_id)]
        for query in queries:
            try:
                await head(self._server, RemoteRequest("HEAD", bucket, key, query))
            except RemoteError as error:
                if error.status not in _ABSENT_OR_MARKER:
                    raise
            else:
                return True
        return False

    def original(self, bucket: str, key: str, version: ListedVersion, /) -> OriginalVersion:
        """Sends no request yet."""
        return _Original(
            self._server, self._snapshots.get(bucket, bucket), key, version, self._tag_counts
        )

    def refusal(self, error: RemoteError) -> str:
        """Recognizes an archived version, and the response to a read without the client's key."""
        if error.server != self._server.url:
            return ""
        if error.code == "InvalidObjectState":
            return _ARCHIVED
        is_invalid = error.status == 400 and error.code in {"InvalidRequest", "InvalidArgument"}
        return f"{_CUSTOMER_KEY} {error}" if is_invalid and "encrypt" in str(error).lower() else ""


def _has_text(part: Element) -> bool:
    """SeaweedFS shows the absence of ownership controls as a rule whose elements are empty."""
    return bool(part.text.strip()) or any(map(_has_text, part.children))


@attrs.define
class _TagCounts:
    """Where a version without the header x-amz-tagging-count is known to have no tags.

    Some servers never send it, or only for a GET, and all omit it if the caller may not read tags.

    Attributes:
        is_promised: The server is known to send it.
        is_reliable: The experience with each pair of a bucket and a method.
    """

    is_promised: bool = False
    is_reliable: dict[tuple[str, str], bool] = attrs.field(factory=dict)


@attrs.define
class _Original(OriginalVersion):
    _server: RemoteS3
    _bucket: str
    _key: str
    _version: ListedVersion
    _tag_counts: _TagCounts
    _method: str = ""  # of the last response
    _accepts_gzip: bool = False

    async def head(self) -> Mapping[str, str]:
        try:
            async with self._open("HEAD") as response:
                await self._server.read(response.body)
                return response.headers
        except RemoteError as error:
            if error.status in {400, 403}:  # only the response to a GET has the reason
                await self.probe()
            raise

    def open(self, span: range | None = None) -> AbstractAsyncContextManager[RemoteResponse]:
        return self._open("GET", span)

    @asynccontextmanager
    async def _open(self, method: str, span: range | None = None) -> AsyncIterator[RemoteResponse]:
        """It checks the ETag itself, because SeaweedFS compares If-Match with that of the current version."""
        while True:
            async with self._server.open(self._read(method, span)) as response:
                size = self._version.size if span is None else len(span)
                # Google unpacks an object with gzip unless the request accepts that, whereas a proxy may then pack any.
                if response.headers.get("content-length") != str(size) and not self._accepts_gzip:
                    self._accepts_gzip = True
                    continue
                if not self._version.has_etag(response.headers.get("etag", "")):
                    raise RemoteError(self._server.url, 412, "PreconditionFailed", "")
                self._method = method
                yield response
                return

    async def attributes(
        self, headers: Mapping[str, str], /, *, has_lock: bool
    ) -> VersionAttributes:
        """Requests the tags and the lock if the headers lack them.

        A server omits those headers if the caller may not read them, which must be an error instead of a silent loss.
        """
        request = RemoteRequest("GET", self._bucket, self._key, self._version.query)
        read = partial(read_subresource, self._server, request, headers=headers)
        tags: Mapping[str, str] = {}
        counts = self._tag_counts
        kind = self._bucket, self._method
        if shows_tags(headers) or not counts.is_reliable.get(kind):
            tags = tags_of_tagging(await read("tagging"))
            if tags or counts.is_promised or self._server.is_storectl:
                counts.is_reliable.setdefault(kind, shows_tags(headers) == bool(tags))
        lock = lock_of_response(headers)
        if has_lock and not lock.mode:
            retention = await read("retention")
            if until := retention.get("RetainUntilDate"):
                lock = Lock(retention.get("Mode") or "", date_ms(until), lock.hold)
        if has_lock and "x-amz-object-lock-legal-hold" not in headers:
            hold = await read("legal-hold")
            lock = Lock(lock.mode, lock.until_ms, hold.get("Status") == "ON")
        is_held = lock.hold or has_event_hold(headers)
        lock = Lock(lock.mode, lock.until_ms, is_held) if lock.mode else Lock(hold=is_held)
        return VersionAttributes(headers, tags, lock)

    async def part_sizes(self, count: int) -> Sequence[int]:
        sizes: list[int] = []
        try:
            for number in range(count):
                headers, _ = await self._server.call(self._read("HEAD", partNumber=str(number + 1)))
                sizes.append(int(headers.get("content-length", "0")))
                if sum(sizes) > self._version.size:  # the server ignores the parameter
                    break
        except RemoteError as error:
            # MinIO refuses if the numbers of the parts have gaps, or a part is empty.
            if error.is_transient:
                raise
            if len(sizes) == count - 1:
                sizes.append(0)
        is_whole = len(sizes) == count and sum(sizes) == self._version.size
        return sizes if is_whole and all(sizes[:-1]) else []

    async def acl(self) -> Element:
        """A server that does not know the sub-resource may send the object, and is recognized by its ETag."""
        request = RemoteRequest("GET", self._bucket, self._key, {"acl": "", **self._version.query})
        try:
            with doubting_absence():
                async with self._server.open(request) as response:
                    headers = response.headers
                    if "etag" in headers and self._version.has_etag(headers["etag"]):
                        return Element("")
                    body = await self._server.read(response.body)
        except RemoteError as error:
            if error.status not in {405, 501}:
                raise
            return Element("")
        return parse_answer(self._server, headers, body)

    async def verify(self) -> None:
        """Does nothing, because a server checks what it sends."""

    async def probe(self) -> None:
        """Asks for the first byte."""
        request = self._read("GET", range(1) if self._version.size else None)
        async with self._server.open(request) as response:
            if response.headers.get("content-length") in {"0", "1"}:  # so that the connection stays
                await self._server.read(response.body)

    def _read(self, method: str, span: range | None = None, /, **query: str) -> RemoteRequest:
        headers = {"x-amz-checksum-mode": "ENABLED"}
        if self._accepts_gzip:
            headers["accept-encoding"] = "gzip"
        if span is not None:
            headers["range"] = f"bytes={span.start}-{span.stop - 1}"
        return RemoteRequest(method, self._bucket, self._key, self._version.query | query, headers)
