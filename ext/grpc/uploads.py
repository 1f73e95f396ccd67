"""The method Put, which stores a stream of messages with PutObject, or as a multipart upload."""

from contextlib import suppress
from itertools import count
from typing import Any

import attrs
import trio

from ext.grpc.exchange import GrpcExchange, decode_message
from ext.grpc.schema import PROTO
from s3.bodies.decoding import MAX_PUT_BYTES
from s3.delegation import S3Call, read_document
from s3.errors import S3Error
from s3.ops.complete_upload import MIN_PART_BYTES
from s3.protocol.checksums import ALGORITHMS
from s3.protocol.messages import BytesBody, Headers
from s3.protocol.xml import document, element

_DEFAULT_PART_BYTES = 1 << 30
_ABORT_SECONDS = 5.0
# The headers that every request of a multipart upload needs. The others describe the object.
_OF_EVERY_REQUEST = (
    b"user-agent",
    b"traceparent",
    b"x-amz-expected-bucket-owner",
    b"x-amz-server-side-encryption-customer-",
)


def condition_headers(if_match: str, *, if_absent: bool = False) -> dict[str, str]:
    """Returns the headers for the fields of these names."""
    headers = {}
    if if_match:
        headers["if-match"] = f'"{if_match}"'
    if if_absent:
        headers["if-none-match"] = "*"
    return headers


async def put_from_stream(exchange: GrpcExchange, first: Any) -> Any:
    """Implements Put; see ext.grpc.objects."""
    if not first.HasField("header"):
        raise S3Error("InvalidRequest", "The first message of a Put must have a header.")
    header = first.header
    stream = _PutStream(exchange, first)
    described = {f"x-amz-meta-{name}": value for name, value in header.metadata.items()}
    if header.content_type:
        described["content-type"] = header.content_type
    conditions = condition_headers(header.if_match, if_absent=header.if_absent)
    if header.part_size or header.size > MAX_PUT_BYTES:
        etag, headers = await _put_in_parts(exchange, header, stream, described, conditions)
    else:
        call = exchange.s3_call("PUT", header.bucket, header.key, headers=described | conditions)
        # S3 does not authorize a request with the length 0 again, however late its stream ends.
        headers, _ = await exchange.ask(call, _StreamBody(stream, length=stream.size or None))
        etag = headers["etag"]
    return PROTO.PutResponse(
        etag=etag.strip('"'), version_id=headers.get("x-amz-version-id"), size=stream.received
    )


class _PutStream:
    """The data in the messages of a Put.

    It ends only after a message with `last`, because the end of a stream cannot be told apart from a cancellation.
    """

    def __init__(self, exchange: GrpcExchange, first: Any) -> None:
        self._call = exchange.call
        self._limits = exchange.limits
        self._pending = memoryview(first.data)
        self._has_last = first.last
        self._has_ended = False
        self.received = len(self._pending)
        self.size: int | None = self.received if first.last else None
        if first.header.HasField("size"):
            self.size = first.header.size
        self._seconds_left = self._limits.upload_pause_seconds
        self._renewed_at = 0

    async def has_more(self) -> bool:
        """Waits for data or for the end, and loses nothing if it is cancelled. Raises S3Error or BodyError."""
        while not self._pending and not self._has_ended:
            self._accept(await self._receive())
        if self.size is not None:
            is_too_long = self.received > self.size
            is_too_short = self._has_last and self.received < self.size
            if is_too_long or is_too_short:
                raise S3Error("IncompleteBody", f"The data does not have the size {self.size}.")
        return bool(self._pending)

    def take(self, buffer: memoryview) -> int:
        """Moves data that has arrived into the buffer, and returns the number of bytes."""
        taken = min(len(buffer), len(self._pending))
        buffer[:taken] = self._pending[:taken]
        self._pending = self._pending[taken:]
        return taken

    async def _receive(self) -> bytes | None:
        """Applies the minimum rate of the S3 port. Only the time spent waiting for the client counts."""
        if self.received - self._renewed_at >= self._limits.rate_bytes:
            self._seconds_left = self._limits.upload_pause_seconds
            self._renewed_at = self.received
        began = trio.current_time()
        try:
            return await self._call.receive(max(0.0, self._seconds_left))
        finally:
            self._seconds_left -= trio.current_time() - began

    def _accept(self, data: bytes | None) -> None:
        if data is None:
            if not self._has_last:
                raise S3Error("IncompleteBody", "The stream has ended without `last`.")
            self._has_ended = True
            return
        message = decode_message(PROTO.PutRequest, data)
        if self._has_last or message.HasField("header"):
            raise S3Error("InvalidRequest", "A Put has one header, and no message after `last`.")
        self._pending = memoryview(message.data)
        self._has_last = message.last
        self.received += len(self._pending)


@attrs.define
class _StreamBody:
    """The RequestBody for the next `limit` bytes of a stream, or for all of it."""

    _stream: _PutStream
    length: int | None = None
    _limit: int | None = None
    received: int = 0

    async def readinto(self, buffer: memoryview) -> int:
        if self.received == self._limit or not await self._stream.has_more():
            return 0
        left = None if self._limit is None else self._limit - self.received
        taken = self._stream.take(buffer[:left])
        self.received += taken
        return taken


async def _put_in_parts(
    exchange: GrpcExchange,
    header: Any,
    stream: _PutStream,
    described: dict[str, str],
    conditions: dict[str, str],
) -> tuple[str, dict[str, str]]:
    """Returns the ETag and the headers of the completed upload. After a failure, the upload is aborted."""
    part_size = header.part_size or _DEFAULT_PART_BYTES
    if not MIN_PART_BYTES <= part_size <= MAX_PUT_BYTES:
        raise S3Error("InvalidArgument", "The part size must be between 5 MiB and 5 GiB.")
    address = header.bucket, header.key
    create = exchange.s3_call("POST", *address, query=[("uploads", "")], headers=described)
    conditional = exchange.s3_call("POST", *address, headers=conditions).headers.items
    _, created = await exchange.ask(create)
    upload = ("uploadId", created.findtext("{*}UploadId", ""))

    def of_upload(method: str, *query: tuple[str, str], kept: tuple[bytes, ...]) -> S3Call:
        headers = Headers((name, value) for name, value in conditional if name.startswith(kept))
        return S3Call(method, *address, query=(upload, *query), headers=headers)

    try:
        parts = []
        for number in count(1):
            call = of_upload("PUT", ("partNumber", str(number)), kept=_OF_EVERY_REQUEST)
            headers, _ = await exchange.ask(call, _StreamBody(stream, limit=part_size))
            parts.append(_part_xml(number, headers))
            if not await stream.has_more():
                break
        body = BytesBody(document("CompleteMultipartUpload", "".join(parts)))
        call = of_upload("POST", kept=(*_OF_EVERY_REQUEST, b"if-"))
        headers, result = await exchange.ask(call, body)
    except BaseException:
        # If this fails, too, s3.upload_days removes the upload.
        with trio.move_on_after(_ABORT_SECONDS, shield=True), suppress(S3Error):
            abort = of_upload("DELETE", kept=(b"user-agent",))
            read_document(await exchange.s3.run(abort, exchange.caller))
        raise
    return result.findtext("{*}ETag", ""), headers


def _part_xml(number: int, headers: dict[str, str]) -> str:
    """Returns the Part of a CompleteMultipartUpload, given the headers of the response to its UploadPart."""
    fields = element("PartNumber", number) + element("ETag", headers["etag"])
    for algorithm in ALGORITHMS.values():
        fields += element(f"Checksum{algorithm.name}", headers.get(algorithm.header.decode()))
    return f"<Part>{fields}</Part>"
