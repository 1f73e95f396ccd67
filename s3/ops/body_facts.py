"""What policies may ask about the body of a request: where a bucket is to lie, and how a version is to be locked.

The bodies of these operations are short. They are received before the policies are asked, and parsed again by the
operation, which so refuses whatever could not be understood here.
"""

from collections.abc import Mapping

import attrs
from msgspec.structs import replace

from s3.documents import parse_document
from s3.errors import S3Error
from s3.messages import RequestBody
from s3.request import S3Request

_MAX_BYTES = 64 * 1024
_FRAMED_BYTES = 4 * _MAX_BYTES  # with signatures between very short chunks
_TOLD: Mapping[str, tuple[str, Mapping[str, str]]] = {
    "CreateBucket": (
        "CreateBucketConfiguration",
        {"LocationConstraint": "s3:locationconstraint"},
    ),
    "PutObjectRetention": (
        "Retention",
        {"Mode": "s3:object-lock-mode", "RetainUntilDate": "s3:object-lock-retain-until-date"},
    ),
    "PutObjectLegalHold": ("LegalHold", {"Status": "s3:object-lock-legal-hold"}),
}


@attrs.define
class _Received:
    """Implements s3.messages.RequestBody for a body in memory."""

    data: bytes
    length: int | None
    _at: int = 0

    async def readinto(self, buffer: memoryview) -> int:
        """See RequestBody."""
        piece = self.data[self._at : self._at + len(buffer)]
        buffer[: len(piece)] = piece
        self._at += len(piece)
        return len(piece)


async def with_body_facts(request: S3Request) -> S3Request:
    """Returns the request with what its body tells policies. Raises S3Error MaxMessageLengthExceeded, BodyError."""
    if request.route.operation not in _TOLD:
        return request
    root, names = _TOLD[request.route.operation]
    length, data = request.raw_body.length, await _receive(request.raw_body)
    told = {}
    try:
        parsing = replace(request, raw_body=_Received(data, length))
        body = await parsing.body().read_all(_MAX_BYTES)
        if body.strip():
            found = parse_document(body, root)
            told = {key: found.get(name) or "" for name, key in names.items()}
    except S3Error:
        pass  # the operation meets the same error
    told = {key: value for key, value in told.items() if value}
    return replace(request, raw_body=_Received(data, length), body_facts=told)


async def _receive(body: RequestBody) -> bytes:
    data = bytearray()
    if body.length == 0:
        return b""
    buffer = memoryview(bytearray(_MAX_BYTES))
    while count := await body.readinto(buffer):
        data += buffer[:count]
        if len(data) > _FRAMED_BYTES:
            raise S3Error("MaxMessageLengthExceeded", MaxMessageLengthBytes=_MAX_BYTES)
    return bytes(data)
