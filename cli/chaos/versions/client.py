"""Sends the S3 requests that read and change the versions of one key, and records each as operations of the model.

No request is ever repeated: a repeated write could take effect twice. A response with status 5xx, or none at all,
leaves the outcome unknown.
"""

import base64
import hashlib
from collections.abc import Awaitable, Callable, Hashable, Mapping, Sequence
from itertools import count
from typing import Any, Literal

import trio

from cli.chaos.messages import HttpReply, HttpRequest
from cli.chaos.records import body_of
from cli.chaos.versions import documents
from cli.chaos.versions.model import (
    MARKER,
    Attribute,
    KeyOperation,
    ListedVersions,
    Outcome,
    Put,
    Read,
    Remove,
    Update,
)
from s3.protocol.xml import document, element, parse_xml

VERSIONS_BUCKET = "chaos-versions"
CREATE_BUCKET = HttpRequest(
    "PUT", f"/{VERSIONS_BUCKET}", headers={"x-amz-bucket-object-lock-enabled": "true"}
)
type Send = Callable[[HttpRequest], Awaitable[HttpReply]]
type Rival = Literal["complete", "abort"]
_VERSION_ID = "x-amz-version-id"


class KeyHistory:
    """The history of one key, as seen by all clients. A version's size identifies it and determines its bytes."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.operations: list[KeyOperation] = []
        self.anomalies: list[str] = []  # responses that are wrong in any order
        self.known: dict[str, Hashable] = {}  # content by id of the versions that probably exist
        self._ticks = count()  # the clients are tasks of one thread, so a counter orders all events

    def tick(self) -> int:
        """Returns the next logical timestamp."""
        return next(self._ticks)

    def body(self, size: int) -> bytes:
        """Returns the bytes of the version with this size."""
        return body_of(self.name, (0, size))


class KeyClient:
    """One client of a key in VERSIONS_BUCKET. A version id of None means the current version."""

    def __init__(self, key: KeyHistory, send: Send) -> None:
        self._key = key
        self._send = send
        self._path = f"/{VERSIONS_BUCKET}/{key.name}"

    # -- new versions

    async def put(self, size: int) -> None:
        """Sends PutObject."""
        await self._create(size, HttpRequest("PUT", self._path, body=self._key.body(size)))

    async def insert_marker(self) -> None:
        """Sends DeleteObject without a version id."""
        await self._create(MARKER, HttpRequest("DELETE", self._path))

    async def copy(self, source: str, size: int) -> None:
        """Sends CopyObject from a version of the same key. Its read and its write need not be atomic."""
        read = self._begin(Read, version_id=source)
        headers = self._copy_source(source) | {"x-amz-tagging-directive": "REPLACE"}
        reply = await self._create(size, HttpRequest("PUT", self._path, headers=headers))
        self._end_read(read, reply, dict, "x-amz-copy-source-version-id")

    async def upload(self, size: int, source: str | None, rival: Rival | None) -> None:
        """Performs a multipart upload of one part, which is copied from `source` if that is given.

        `rival` selects a second request that races with the completion.
        """
        opened = await self._send(HttpRequest("POST", self._path, "uploads"))
        if opened.status != 200:
            return
        query = (
            f"uploadId={parse_xml(opened.body, 'InitiateMultipartUploadResult').get('UploadId')}"
        )
        body = self._key.body(size)
        part = HttpRequest("PUT", self._path, f"partNumber=1&{query}", body)
        if source is not None:
            part = part._replace(body=b"", headers=self._copy_source(source))
        uploaded = await self._send(part)
        if uploaded.status == 200:
            etag = hashlib.md5(body, usedforsecurity=False).hexdigest()
            await self._complete(size, query, etag, rival)

    async def _complete(self, size: int, query: str, etag: str, rival: Rival | None) -> None:
        part = f"<Part>{element('PartNumber', 1)}{element('ETag', etag)}</Part>"
        complete = HttpRequest("POST", self._path, query, document("CompleteMultipartUpload", part))
        put = self._begin(Put, content=size)
        completions: list[HttpReply] = []
        aborts: list[HttpReply] = []

        async def race(request: HttpRequest, replies: list[HttpReply]) -> None:
            replies.append(await self._send(request))

        async with trio.open_nursery() as nursery:
            nursery.start_soon(race, complete, completions)
            if rival == "complete":
                nursery.start_soon(race, complete, completions)
            elif rival == "abort":
                nursery.start_soon(race, HttpRequest("DELETE", self._path, query), aborts)
        anomalies = self._key.anomalies
        is_aborted = any(reply.status == 204 for reply in aborts)
        ids = {_new_id(reply) for reply in completions if reply.status == 200}
        if len(ids) + is_aborted > 1:
            anomalies.append(f"{query} ended twice: versions {sorted(ids)}, aborted: {is_aborted}")
        if not aborts and all(reply.status in {400, 404} for reply in completions):
            anomalies.append(f"{query} or its part is lost: {completions[0].body!r}")
        best = min(
            completions, key=lambda reply: (reply.status != 200, _outcome(reply) is Outcome.FAILED)
        )
        self._end_put(put, best)
        if is_aborted and not ids:
            put.outcome = Outcome.FAILED

    async def _create(self, content: Hashable, request: HttpRequest) -> HttpReply:
        put = self._begin(Put, content=content)
        reply = await self._send(request)
        self._end_put(put, reply)
        return reply

    def _end_put(self, put: Put, reply: HttpReply) -> None:
        self._end(put, _outcome(reply))
        if put.outcome is Outcome.OK:
            put.version_ids = (_new_id(reply),)
            self._key.known[_new_id(reply)] = put.content

    def _copy_source(self, version_id: str) -> dict[str, str]:
        return {"x-amz-copy-source": f"{self._path}?versionId={version_id}"}

    # -- changes of a version

    async def remove(self, version_id: str, *, bypass: bool) -> Outcome:
        """Sends DeleteObject with a version id."""
        remove = self._begin(Remove, version_id=version_id, bypass=bypass)
        request = HttpRequest("DELETE", self._path, _query(version_id), headers=_bypass(bypass))
        self._end_remove(remove, _outcome(await self._send(request)))
        return remove.outcome

    async def remove_batch(self, version_ids: Sequence[str], *, bypass: bool) -> None:
        """Sends DeleteObjects. Each entry is recorded as a separate operation."""
        removes = [self._begin(Remove, version_id=name, bypass=bypass) for name in version_ids]
        body = documents.delete_batch(self._key.name, version_ids)
        reply = await self._send(
            _with_body("POST", f"/{VERSIONS_BUCKET}", "delete", body, _bypass(bypass))
        )
        outcomes = documents.parse_deleted(reply.body) if reply.status == 200 else {}
        for remove in removes:
            self._end_remove(remove, outcomes.get(remove.version_id, Outcome.UNKNOWN))

    def _end_remove(self, remove: Remove, outcome: Outcome) -> None:
        self._end(remove, outcome)
        if outcome is Outcome.OK:
            self._key.known.pop(remove.version_id, None)

    async def update(
        self, version_id: str | None, attribute: Attribute, value: Any, *, bypass: bool = False
    ) -> None:
        """Sends PutObjectTagging, PutObjectAcl, PutObjectRetention or PutObjectLegalHold."""
        update = self._begin(
            Update,
            attribute=attribute,
            value=value,
            bypass=bypass,
            version_ids=() if version_id is None else (version_id,),
            is_current=version_id is None,
        )
        codec = documents.CODECS[attribute]
        query = _query(version_id, attribute)
        body, headers = codec.write(value)
        reply = await self._send(
            _with_body("PUT", self._path, query, body, headers | _bypass(bypass))
        )
        self._end(update, _outcome(reply))
        if update.outcome is Outcome.OK:
            update.version_ids = (version_id or reply.headers[_VERSION_ID],)
        elif update.outcome is Outcome.FAILED:  # perhaps because there is no such version
            read = self._begin(Read, version_id=version_id)
            read.start = update.start
            self._end_read(read, reply, dict)

    # -- reads

    async def get(self, version_id: str | None, method: Literal["GET", "HEAD"]) -> None:
        """Sends GetObject or HeadObject, which also return the object lock."""
        read = self._begin(Read, version_id=version_id)
        reply = await self._send(HttpRequest(method, self._path, _query(version_id)))

        def fields() -> Mapping[str, Hashable]:
            size = int(reply.headers["content-length"])
            if method == "GET" and reply.body != self._key.body(size):
                self._key.anomalies.append(f"{reply.headers[_VERSION_ID]} has {size} wrong bytes")
            return {"content": size, **documents.lock_of(reply.headers)}

        self._end_read(read, reply, fields)

    async def get_attribute(self, version_id: str | None, attribute: Attribute) -> None:
        """Sends GetObjectTagging, GetObjectAcl, GetObjectRetention or GetObjectLegalHold."""
        read = self._begin(Read, version_id=version_id)
        reply = await self._send(HttpRequest("GET", self._path, _query(version_id, attribute)))
        if b"NoSuchObjectLockConfiguration" in reply.body:
            # The version has no retention, but the response does not say which version that is.
            self._end(read, Outcome.FAILED)
        else:
            parse = documents.CODECS[attribute].parse
            self._end_read(read, reply, lambda: {attribute: parse(reply.body)})

    async def list(self, limit: int = 1000, after: str | None = None) -> ListedVersions:
        """Fetches one page of ListObjectVersions."""
        listing = self._begin(ListedVersions, after=after)
        name = self._key.name
        query = f"versions&prefix={name}&max-keys={limit}"
        if after is not None:
            query += f"&key-marker={name}&version-id-marker={after}"
        reply = await self._send(HttpRequest("GET", f"/{VERSIONS_BUCKET}", query))
        self._end(listing, Outcome.OK if reply.status == 200 else Outcome.FAILED)
        if listing.outcome is Outcome.OK:
            listing.entries, listing.is_truncated = documents.parse_versions(reply.body)
            self._key.known |= reversed(listing.entries)
        return listing

    def _end_read(
        self,
        read: Read,
        reply: HttpReply,
        fields: Callable[[], Mapping[str, Hashable]],
        id_header: str = _VERSION_ID,
    ) -> None:
        """Records what a response says about a version. `fields` parses a successful response."""
        if reply.status == 200:
            read.found = reply.headers[id_header], fields()
        elif "x-amz-delete-marker" in reply.headers:
            read.found = reply.headers[_VERSION_ID], {"content": MARKER}
        elif reply.status != 404:
            self._end(read, Outcome.FAILED)
            return
        elif read.version_id is not None:
            self._key.known.pop(read.version_id, None)
        self._end(read, Outcome.OK)

    # -- the history

    def _begin[O: KeyOperation](self, kind: Callable[..., O], **fields: Any) -> O:
        """Records an operation before its request is sent. Its outcome is unknown until `_end`."""
        operation = kind(start=self._key.tick(), **fields)
        self._key.operations.append(operation)
        return operation

    def _end(self, operation: KeyOperation, outcome: Outcome) -> None:
        operation.end = self._key.tick()
        operation.outcome = outcome


def _new_id(reply: HttpReply) -> str:
    """Returns the id of the version that a write has created. A response does not name a new null version."""
    return reply.headers.get(_VERSION_ID, "null")


def _outcome(reply: HttpReply) -> Outcome:
    if reply.is_server_error:
        return Outcome.UNKNOWN
    if reply.status < 300:
        return Outcome.OK
    return Outcome.REFUSED if documents.LOCKED.encode() in reply.body else Outcome.FAILED


def _query(version_id: str | None, attribute: Attribute | None = None) -> str:
    parameters = []
    if attribute:
        parameters.append(documents.CODECS[attribute].subresource)
    if version_id:
        parameters.append(f"versionId={version_id}")
    return "&".join(parameters)


def _bypass(is_wanted: bool) -> dict[str, str]:
    return {"x-amz-bypass-governance-retention": "true"} if is_wanted else {}


def _with_body(
    method: str, path: str, query: str, body: bytes, headers: dict[str, str]
) -> HttpRequest:
    """Builds a request with the Content-MD5 that S3 requires for an XML body."""
    digest = base64.b64encode(hashlib.md5(body, usedforsecurity=False).digest()).decode()
    return HttpRequest(method, path, query, body, headers | {"content-md5": digest})
