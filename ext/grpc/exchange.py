"""What the methods of the service Objects work with: messages in and out, and S3 operations for the caller."""

import re
from collections.abc import Iterable, Mapping
from itertools import chain
from typing import Any
from xml.etree import ElementTree as ET

import attrs
import trio
from google.protobuf.message import DecodeError, Message
from grpc import StatusCode

from ext.grpc.calls import CallStatus, GrpcCall
from s3.delegation import DelegatedS3, S3Call, S3Caller, read_document
from s3.errors import S3Error
from s3.http.guard import MAX_HEAD_BYTES
from s3.http.server import ServerSettings
from s3.protocol.messages import (
    NO_BODY,
    CountsReceived,
    Headers,
    RequestBody,
    Response,
    decode_header,
)

_PASSED_ON = frozenset({b"user-agent", b"traceparent"})
_FIELD_NAME = re.compile(rb"[!#$%&'*+\-.^_`|~0-9A-Za-z]+")  # RFC 9110, section 5
_CONTROL = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")
# These would change which operation runs, or how its body is framed or its caller is identified.
_RESERVED = frozenset(
    {
        b"x-amz-content-sha256",
        b"x-amz-copy-source",
        b"x-amz-date",
        b"x-amz-decoded-content-length",
        b"x-amz-security-token",
        b"x-amz-trailer",
    }
)
_CODE_OF_ERROR = {
    "BucketAlreadyExists": StatusCode.ALREADY_EXISTS,
    "BucketAlreadyOwnedByYou": StatusCode.ALREADY_EXISTS,
    "ConditionalRequestConflict": StatusCode.ABORTED,
    "ExpiredToken": StatusCode.UNAUTHENTICATED,
    "InvalidAccessKeyId": StatusCode.UNAUTHENTICATED,
    "InvalidObjectState": StatusCode.FAILED_PRECONDITION,
    "InvalidToken": StatusCode.UNAUTHENTICATED,
    "OperationAborted": StatusCode.ABORTED,
    "QuotaExceeded": StatusCode.RESOURCE_EXHAUSTED,
}
_CODE_OF_STATUS = {
    400: StatusCode.INVALID_ARGUMENT,
    403: StatusCode.PERMISSION_DENIED,
    404: StatusCode.NOT_FOUND,
    416: StatusCode.OUT_OF_RANGE,
    500: StatusCode.INTERNAL,
    501: StatusCode.UNIMPLEMENTED,
    503: StatusCode.UNAVAILABLE,
    507: StatusCode.RESOURCE_EXHAUSTED,
}


def status_of_error(error: S3Error) -> CallStatus:
    """Returns the gRPC status for an S3 error. Its message begins with the S3 error code."""
    by_status = _CODE_OF_STATUS.get(error.status, StatusCode.FAILED_PRECONDITION)
    return CallStatus(_CODE_OF_ERROR.get(error.code, by_status), f"{error.code}: {error.message}")


def decode_message(kind: type[Message], data: bytes | None) -> Any:
    """Decodes a request. Raises S3Error if there is none, or it is malformed."""
    if data is None:
        raise S3Error("InvalidRequest", "The stream has ended without a request.")
    try:
        return kind.FromString(data)
    except DecodeError:
        raise S3Error("InvalidRequest", f"The message is not a {kind.DESCRIPTOR.name}.") from None


def headers_of(response: Response) -> dict[str, str]:
    """Returns the headers of a response, with their names in lower case."""
    return {decode_header(name).lower(): decode_header(value) for name, value in response.headers}


@attrs.frozen(kw_only=True)
class GrpcExchange:
    """An authenticated call. `session_token` is that of the caller, without its secret."""

    call: GrpcCall
    s3: DelegatedS3
    caller: S3Caller
    session_token: str = attrs.field(repr=False)
    limits: ServerSettings
    is_stopping: trio.Event

    async def send(self, message: Message) -> None:
        """Sends a response. Raises BodyError if the client has left, or does not read."""
        await self.call.send(message.SerializeToString(), self.limits.download_pause_seconds)

    def s3_call(
        self,
        method: str,
        bucket: str | None = None,
        key: str | None = None,
        *,
        query: Iterable[tuple[str, str]] = (),
        headers: Mapping[str, str] | None = None,
    ) -> S3Call:
        """Returns an S3 request with the given headers, and with the x-amz-* metadata of the call as further headers.

        Raises S3Error if the S3 port would refuse its size or a header, which may later be sent there with the object.
        """
        items = [
            (name, value)
            for name, value in self.call.headers.items
            if name.startswith(b"x-amz-") or name in _PASSED_ON
        ]
        for name, _ in items:
            if name in _RESERVED:
                problem = f"The metadata {name.decode()} cannot be used here."
                raise S3Error("InvalidArgument", problem)
        items += [(name.lower().encode(), text.encode()) for name, text in (headers or {}).items()]
        query = tuple(query)
        fields = chain((bucket or "", key or ""), *query, *items)
        if sum(map(len, fields)) > MAX_HEAD_BYTES:
            raise S3Error("InvalidArgument", "The fields of the request are too long.")
        for name, value in items:
            if not _FIELD_NAME.fullmatch(name) or _CONTROL.search(value):
                raise S3Error("InvalidArgument", f"{name.decode()!r} is not a valid HTTP header.")
        return S3Call(method, bucket, key, query=query, headers=Headers(items))

    async def start(self, request: S3Call, body: RequestBody = NO_BODY) -> Response:
        """Runs an operation, and returns its response, which the caller must end. Raises S3Error if it has failed."""
        response = await self._run(request, body)
        if response.error is not None:
            read_document(response, received=_received_of(body))
        return response

    async def ask(
        self, request: S3Call, body: RequestBody = NO_BODY
    ) -> tuple[dict[str, str], ET.Element]:
        """Runs an operation whose response is short, and returns its headers and its XML. Raises S3Error."""
        response = await self._run(request, body)
        return headers_of(response), read_document(response, received=_received_of(body))

    async def _run(self, request: S3Call, body: RequestBody) -> Response:
        response = await self.s3.run(request, self.caller, body)
        self.call.trailers["x-amz-request-id"] = headers_of(response)["x-amz-request-id"]
        return response


def _received_of(body: RequestBody) -> int:
    return body.received if isinstance(body, CountsReceived) else 0
