"""A client of any S3 server, which streams bodies and sends keys exactly as they are.

It does not use httpx2, which would normalise a key such as "a/../b" and decode compressed objects. It keeps its own
idle connections, because the pool of httpcore2 polls all of them for each request.
"""

import base64
import hashlib
import re
import ssl
import time
from collections.abc import AsyncIterable, AsyncIterator, Awaitable, Callable, Mapping
from contextlib import asynccontextmanager, suppress
from urllib.parse import quote, unquote_plus, urlsplit

import attrs
import httpcore2
import msgspec
import trio

from cluster.base.echoed_keys import make_parseable
from cluster.base.timeouts import fail_after_waiting
from cluster.base.tls_client import describe_failure, trust_authorities
from s3.errors import S3Error
from s3.objects.imports import ACTS_AS, TAKES_IMPORTS
from s3.protocol.messages import OWN_USER_AGENT, Headers, RequestHead
from s3.protocol.unsupported import MINIO_PATHS
from s3.protocol.xml import Element, document, element, parse_xml  # noqa: TID251 - it parses responses, not requests
from s3.proxy import HttpProxy
from s3.remote_connection import EncodedRequest, RemoteConnection
from s3.remote_stream import RemoteStream
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, sign_request

REQUEST_ID = "x-amz-request-id"
_CONNECT_SECONDS = 15.0
_MAX_DOCUMENT_BYTES = 16 << 20
# It includes the names that AWS allowed until 2018, and has no character with a meaning in a URL.
_BUCKET = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
_NO_VALUES: Mapping[str, str] = {}
_NETWORK_ERRORS = httpcore2.NetworkError, httpcore2.TimeoutException, httpcore2.ProtocolError
_DELAYS_SECONDS = (0.25, 0.5, 1, 2, 4, 8, 15, 30)  # together enough for a server to restart


class RemoteError(Exception):
    """A server has answered with an error, or has not answered (`status` is then 0)."""

    def __init__(self, server: str, status: int, code: str, message: str) -> None:
        super().__init__(f"{server}: {code}: {message}" if message else f"{server}: {code}")
        self.server = server
        self.status = status
        self.code = code
        self.is_final = False  # `with_retries` must not repeat the request
        self.has_new_region = False  # the client now signs for the right one
        self.is_blank = False  # the response has no body
        self.is_unmarked = False  # it has neither an error document nor a request id

    @property
    def is_general(self) -> bool:
        """Whether all other requests would fail, too, because the server is down or the credentials have ended."""
        return not self.status or self.code in {"ExpiredToken", "InvalidAccessKeyId"}

    @property
    def is_transient(self) -> bool:
        """Whether the same request may succeed later. A write may have taken effect all the same."""
        is_passing = self.status in {0, 408, 429, 500, 502, 503, 504}
        return is_passing or self.has_new_region or self.code == "RequestTimeout"


@attrs.frozen
class RemoteRequest:
    """A path-style request. Header names are in lower case, and values are Latin-1 text, one character for each byte.

    A streamed body needs the header content-length. A path of MinIO's own API is refused without `is_admin_call`,
    because a tenant who names a bucket and a key could otherwise have an admin call signed.
    """

    method: str
    bucket: str = ""
    key: str = ""
    query: Mapping[str, str] = _NO_VALUES
    headers: Mapping[str, str] = _NO_VALUES
    body: bytes | AsyncIterable[bytes] = b""
    is_admin_call: bool = attrs.field(default=False, kw_only=True)

    def encode_headers(self) -> list[tuple[bytes, bytes]]:
        """Returns the headers to send, with the length and the MD5 of a body that is not streamed."""
        headers = dict(self.headers)
        if isinstance(self.body, bytes):
            if self.method in {"PUT", "POST"}:
                headers["content-length"] = str(len(self.body))
            if self.body and not self.is_admin_call:
                digest = hashlib.md5(self.body, usedforsecurity=False).digest()
                headers["content-md5"] = base64.b64encode(digest).decode()
        return [(name.encode("latin-1"), text.encode("latin-1")) for name, text in headers.items()]


@attrs.frozen
class RemoteResponse:
    """A successful response, with headers in the same form as those of a request."""

    headers: Mapping[str, str]
    body: AsyncIterator[bytes]
    status: int = 200


class _AdminError(msgspec.Struct, rename="pascal"):
    """An error of MinIO's admin API, which answers in JSON."""

    code: str
    message: str = ""


@attrs.define
class RemoteS3:
    """An endpoint with its credentials and a pool of connections. Close it with `aclose`.

    Attributes:
        url: Such as "https://s3.example.com:9000".
        now: Returns the time in seconds since 1970.
        region: The region to sign for. It is corrected when the server names another one.
        tls: Verifies the server's certificate.
        session_token: That of temporary credentials.
        proxy: It is asked for a tunnel to a server with TLS, and otherwise gets the requests.
        user_agent: With the default, storectl answers as AWS does, even if it has a dialect.
        owners: For each bucket, the value of the header ACTS_AS in the requests about it.
        is_storectl: Whether a response, such as that to HeadBucket, has shown that the server is storectl.
    """

    url: str
    access_key: str
    secret_key: str = attrs.field(repr=False)
    now: Callable[[], float]
    region: str = "us-east-1"
    tls: ssl.SSLContext = attrs.field(factory=trust_authorities)
    session_token: str = attrs.field(default="", repr=False)
    proxy: HttpProxy | None = None
    user_agent: bytes = OWN_USER_AGENT
    owners: dict[str, str] = attrs.field(factory=dict)
    is_storectl: bool = attrs.field(init=False, default=False)
    _idle: list[RemoteConnection] = attrs.field(init=False, factory=list)

    async def aclose(self) -> None:
        """Closes the idle connections."""
        while self._idle:
            await self._idle.pop().aclose()

    @asynccontextmanager
    async def open(self, request: RemoteRequest) -> AsyncIterator[RemoteResponse]:
        """Sends a request once, and provides the response. This and reading its body raise RemoteError."""
        region = self.region
        encoded = self._encode(request)
        with _NetworkErrors(self.url):
            connection = await self._connection()
        body = _Body(self.url, connection)
        try:
            with _NetworkErrors(self.url):
                response = await connection.send(encoded)
            headers: dict[str, str] = {}
            for raw_name, raw_value in response.headers:
                name = raw_name.decode("latin-1")
                value = raw_value.decode("latin-1")
                headers[name] = f"{headers[name]},{value}" if name in headers else value
            self.is_storectl |= TAKES_IMPORTS in headers
            if not 200 <= response.status < 300:
                content = await self.read(body)
                error = self._error(response.status, content)
                error.is_blank = not content
                error.has_new_region = self.region != region
                error.is_unmarked = error.code.startswith("HTTP ") and REQUEST_ID not in headers
                raise error
            yield RemoteResponse(headers, body, response.status)
        finally:
            body.connection = None
            if await connection.finish():  # noqa: ASYNC102 - shields itself
                self._idle.append(connection)

    async def call(self, request: RemoteRequest) -> tuple[Mapping[str, str], bytes]:
        """Returns the headers and the body, at most 16 MiB, of the response to a request. Raises RemoteError."""
        try:
            async with self.open(request) as response:
                return response.headers, await self.read(response.body)
        except RemoteError as error:
            if not (error.has_new_region and isinstance(request.body, bytes)):
                raise
        async with self.open(request) as response:
            return response.headers, await self.read(response.body)

    async def document(self, request: RemoteRequest, root: str | None = None) -> Element:
        """Returns the XML document with which a request is answered. Raises RemoteError."""
        _, body = await self.call(request)
        return self.parse(body, root)

    def parse(self, body: bytes, root: str | None = None) -> Element:
        """Parses the body of a successful response. Raises RemoteError, also if the document is an error."""
        try:
            parsed = parse_xml(make_parseable(body.lstrip()), None)
        except S3Error:
            parsed = None
        if parsed is not None and parsed.name == "Error":  # a slow operation fails after its status
            raise self._error(500, body.lstrip())
        if parsed is None or root not in {None, parsed.name}:
            raise RemoteError(self.url, 200, "MalformedXML", "this is not a response of S3")
        return parsed

    async def _connection(self) -> RemoteConnection:
        """Returns an idle connection, or else a new one."""
        while self._idle:
            connection = self._idle.pop()
            if connection.is_reusable():
                return connection
            await connection.aclose()
        return RemoteConnection(await self._connect())

    async def _connect(self) -> RemoteStream:
        url = urlsplit(self.url)
        address = httpcore2.URL(scheme=url.scheme, host=url.hostname or "", port=url.port)
        origin = address.origin
        hop = origin if self.proxy is None else self.proxy.origin
        try:
            async with fail_after_waiting(_CONNECT_SECONDS):
                stream = await httpcore2.TrioBackend().connect_tcp(hop.host.decode(), hop.port)
        except trio.TooSlowError:
            raise httpcore2.ConnectTimeout(f"no answer in {_CONNECT_SECONDS:.0f} s") from None
        if origin.scheme != b"https":
            return RemoteStream(stream)
        if self.proxy is not None:
            stream = await self.proxy.tunnel(stream, origin, _CONNECT_SECONDS)
        secure = RemoteStream(stream)
        await secure.start_tls(self.tls, origin.host.decode(), _CONNECT_SECONDS)
        return secure

    def _encode(self, request: RemoteRequest) -> EncodedRequest:
        url = urlsplit(self.url)
        headers = [(b"host", url.netloc.encode()), *request.encode_headers()]
        payload = UNSIGNED_PAYLOAD
        if isinstance(request.body, bytes):
            payload = hashlib.sha256(request.body).hexdigest()
        headers.append((b"user-agent", self.user_agent))
        if self.session_token:
            headers.append((b"x-amz-security-token", self.session_token.encode()))
        if owner := self.owners.get(request.bucket):
            headers.append((ACTS_AS.encode(), owner.encode()))
        path = self._path(request)
        query = "&".join(f"{name}={quote(text, safe='')}" for name, text in request.query.items())
        head = RequestHead(
            method=request.method,
            path=path.encode(),
            query=query.encode(),
            headers=Headers(headers),
            remote="",
        )
        headers += sign_request(
            head,
            access_key=self.access_key,
            secret=self.secret_key,
            region=self.region,
            amz_date=time.strftime("%Y%m%dT%H%M%SZ", time.gmtime(self.now())),
            payload=payload,
        )
        target = f"{path}?{query}" if query else path
        if self.proxy is not None and url.scheme == "http":
            target = f"http://{url.netloc}{target}"
            headers += self.proxy.headers
        return EncodedRequest(request.method, target, headers, request.body)

    def _path(self, request: RemoteRequest) -> str:
        """Raises RemoteError if a server could take the path for something other than the bucket and the key."""
        path = f"/{request.bucket}/{quote(request.key)}" if request.key else f"/{request.bucket}"
        if path != "/" and not (request.is_admin_call or _BUCKET.fullmatch(request.bucket)):
            problem = f"{request.bucket!r} is not the name of a bucket"
        elif path.encode().startswith(MINIO_PATHS) and not request.is_admin_call:
            problem = f"{path} is a path of MinIO's API: use another name for the bucket or the key"
        else:
            return path
        raise RemoteError(
            self.url, 400, "UnsafePath", f"the request was not sent, because {problem}"
        )

    async def read(self, body: AsyncIterator[bytes]) -> bytes:
        """Returns a response body of at most 16 MiB. Raises RemoteError."""
        data = bytearray()
        async for piece in body:
            data += piece
            if len(data) > _MAX_DOCUMENT_BYTES:
                raise RemoteError(self.url, 200, "ResponseTooLarge", "")
        return bytes(data)

    def _error(self, status: int, body: bytes) -> RemoteError:
        try:
            error = parse_xml(make_parseable(body), "Error")
        except S3Error:
            with suppress(msgspec.DecodeError, UnicodeError, RecursionError):
                admin_error = msgspec.json.decode(body, type=_AdminError)
                return RemoteError(self.url, status, admin_error.code, admin_error.message)
            error = Element("Error")
        code = error.get("Code") or f"HTTP {status}"
        if code == "AuthorizationHeaderMalformed":
            self.region = error.get("Region") or self.region
        return RemoteError(self.url, status, code, error.get("Message") or "")


@attrs.frozen
class RemoteObject:
    """A key on a server. Its coroutines make one attempt, and raise RemoteError. All requests have `_headers`."""

    server: RemoteS3
    bucket: str
    key: str
    _headers: Mapping[str, str] = _NO_VALUES

    def request(
        self,
        method: str,
        query: Mapping[str, str] = _NO_VALUES,
        headers: Mapping[str, str] = _NO_VALUES,
        body: bytes | AsyncIterable[bytes] = b"",
    ) -> RemoteRequest:
        """Returns a request about the key."""
        headers = {**headers, **self._headers}
        return RemoteRequest(method, self.bucket, self.key, query, headers, body)

    async def put(self, body: bytes | AsyncIterable[bytes], headers: Mapping[str, str]) -> str:
        """Stores an object, and returns its version id, or "" if it has none."""
        stored, _ = await self.server.call(self.request("PUT", {}, headers, body))
        return stored.get("x-amz-version-id", "")

    async def delete(self, headers: Mapping[str, str] = _NO_VALUES) -> str:
        """Deletes the key, and returns the version id of the delete marker, or "" if there is none."""
        stored, _ = await self.server.call(self.request("DELETE", {}, headers))
        return stored.get("x-amz-version-id", "")

    async def begin_upload(self, headers: Mapping[str, str] = _NO_VALUES) -> RemoteUpload:
        """Creates a multipart upload."""
        created = await self.server.document(self.request("POST", {"uploads": ""}, headers))
        if upload_id := created.get("UploadId"):
            return RemoteUpload(self, upload_id)
        raise RemoteError(self.server.url, 200, "MalformedXML", "the new upload has no id")

    async def abort_uploads(self) -> None:
        """Aborts the unfinished multipart uploads of the key."""
        query = {"uploads": "", "encoding-type": "url", "prefix": self.key}
        page = await self.server.document(RemoteRequest("GET", self.bucket, query=query))
        for upload in page.all("Upload"):
            if listed_key(page, upload, "Key") == self.key and (
                upload_id := upload.get("UploadId")
            ):
                await RemoteUpload(self, upload_id).abort()


@attrs.frozen
class RemoteUpload:
    """A multipart upload, with the `etags` of its parts by their numbers. Its coroutines are like those of its key."""

    _object: RemoteObject
    upload_id: str
    etags: dict[int, str] = attrs.field(init=False, factory=dict)

    async def put_part(
        self, number: int, body: bytes | AsyncIterable[bytes], headers: Mapping[str, str]
    ) -> None:
        """Stores a part. Several may be sent at once."""
        query = {"partNumber": str(number), "uploadId": self.upload_id}
        stored, _ = await self._object.server.call(
            self._object.request("PUT", query, headers, body)
        )
        self.etags[number] = stored.get("etag", "")

    async def resume(self) -> bool:
        """Reads the ETags of the parts that have arrived. Returns False if the upload no longer exists."""
        while True:
            marker = max(self.etags, default=0)
            query = {"uploadId": self.upload_id, "part-number-marker": str(marker)}
            try:
                page = await self._object.server.document(self._object.request("GET", query))
            except RemoteError as error:
                if error.code != "NoSuchUpload":
                    raise
                return False
            for part in page.all("Part"):
                if (number := part.get("PartNumber") or "").isdecimal():
                    self.etags[int(number)] = part.get("ETag") or ""
            if page.get("IsTruncated") != "true" or max(self.etags, default=0) == marker:
                return True

    async def complete(self, headers: Mapping[str, str] = _NO_VALUES) -> str:
        """Returns the version id, or "" if the response has none, as is the case after a slow completion."""
        parts = (
            f"<Part>{element('PartNumber', number)}{element('ETag', etag)}</Part>"
            for number, etag in sorted(self.etags.items())
        )
        body = document("CompleteMultipartUpload", "".join(parts))
        request = self._object.request("POST", {"uploadId": self.upload_id}, headers, body)
        stored, content = await self._object.server.call(request)
        self._object.server.parse(content, "CompleteMultipartUploadResult")
        return stored.get("x-amz-version-id", "")

    async def abort(self) -> None:
        """Frees the parts, if the upload still exists."""
        request = self._object.request("DELETE", {"uploadId": self.upload_id})
        try:
            await self._object.server.call(request)
        except RemoteError as error:
            if error.code not in {"NoSuchUpload", "NoSuchKey"}:
                raise


async def with_retries[T](step: Callable[[], Awaitable[T]], retries: int | None = None) -> T:
    """Returns the result of `step`, which is repeated while its RemoteError is transient, by default for a minute.

    Calls may be nested. The outer ones do not repeat what an inner one has given up on.
    """
    delays = iter(_DELAYS_SECONDS[:retries])
    while True:
        try:
            return await step()
        except RemoteError as error:
            delay = next(delays, 0)
            error.is_final |= not delay
            if error.is_final or not error.is_transient:
                raise
        await trio.sleep(delay)


@attrs.frozen
class _NetworkErrors:
    """Translates the errors of httpcore2 in its block. A generator would cost several times as much."""

    _server: str

    def __enter__(self) -> None:
        pass

    def __exit__(self, _kind: object, error: BaseException | None, _traceback: object) -> None:
        if isinstance(error, _NETWORK_ERRORS):
            raise RemoteError(
                self._server, 0, type(error).__name__, describe_failure(error)
            ) from error


@attrs.define
class _Body:
    """The pieces of a response body.

    Its errors are RemoteError, so they name the right server when it is the body of a request to another one.
    """

    _server: str
    connection: RemoteConnection | None  # None once it may carry another response

    def __aiter__(self) -> _Body:
        return self

    async def __anext__(self) -> bytes:
        assert self.connection is not None
        with _NetworkErrors(self._server):
            piece = await self.connection.receive()
        if not piece:
            raise StopAsyncIteration
        return piece


def listed_key(page: Element, parent: Element, name: str) -> str:
    """Returns the key in a child of `parent`, decoded as the page of the listing says. Raises ValueError."""
    text = parent.child(name).text
    return unquote_plus(text, errors="strict") if page.get("EncodingType") == "url" else text
