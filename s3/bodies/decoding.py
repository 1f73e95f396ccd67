"""Reads a request body for the object store, removing the aws-chunked framing and computing the checksums.

`SignedBody.verify` runs after the last byte and before the commit, and rejects a body that differs from what the client
announced.
"""

import hashlib
import hmac
import re

import msgspec
import trio

from s3.bodies import aws_chunked
from s3.bodies.aws_chunked import ChunkDecoder
from s3.errors import S3Error
from s3.protocol.checksums import (
    DEFAULT_ALGORITHM,
    Algorithm,
    ExpectedChecksum,
    Hasher,
    announced_checksum,
    content_md5,
    encode_value,
    named_algorithm,
    parse_value,
)
from s3.protocol.messages import RequestBody, RequestHead
from s3.shares import DocumentMemory, wait_for_turn
from s3.signatures.sigv4 import UNSIGNED_PAYLOAD, Verified

MAX_PUT_BYTES = 5 << 30
_HEX = re.compile(r"[0-9a-f]{64}")
_FORMS_WITH_TRAILER = frozenset({aws_chunked.SIGNED_TRAILER, aws_chunked.UNSIGNED_TRAILER})
_SCRATCH_BYTES = 16 * 1024
_QUICK_BYTES = 1024  # a document of this size takes less time to parse than the rest of its request
_MIN_READ_BYTES = 8 * 1024  # the smallest read from an aws-chunked body


class VerifiedBody(msgspec.Struct, frozen=True):
    """The size and checksums of a body that has been verified."""

    size: int
    md5: bytes
    checksum: tuple[Algorithm, bytes] | None  # announced by the client, or computed here


class SignedBody:
    """A request body as a cluster.objects.model.Source. It raises S3Error if the data contradicts the headers."""

    def __init__(
        self,
        head: RequestHead,
        raw: RequestBody,
        verified: Verified,
        *,
        with_checksum: bool = True,
        memory: DocumentMemory | None = None,
    ) -> None:
        self._memory = memory
        self._raw = raw
        self._verified = verified
        self._wanted = announced_checksum(head.headers) if with_checksum else None
        self._named = named_algorithm(head.headers) if with_checksum else None
        if self._wanted and self._named and self._wanted.algorithm is not self._named:
            raise S3Error(
                "BadDigest", f"The checksum that you sent is not a {self._named.name} checksum."
            )
        self._content_md5 = content_md5(head.headers)
        self._form = verified.payload
        self._decoded_length = _decoded_length(head)
        self.size_hint: int | None = raw.length
        # The form says how the data is authenticated: chunk by chunk, by its SHA-256, or not at all.
        self._decoder: ChunkDecoder | None = None
        self._sha256 = None
        if self._form in aws_chunked.FORMS:
            self._decoder = _new_decoder(head, verified, self._decoded_length)
            self.size_hint = self._decoded_length
        elif self._form != UNSIGNED_PAYLOAD:
            if not _HEX.fullmatch(self._form):
                raise _unknown_form(self._form)
            self._sha256 = hashlib.sha256()
        self._checksum: Hasher | None = None
        if self._wanted is not None:
            if self._wanted.value is None and self._form not in _FORMS_WITH_TRAILER:
                raise S3Error("MalformedTrailerError")
            self._checksum = self._wanted.algorithm.new()
        if self.size_hint is not None and self.size_hint > MAX_PUT_BYTES:
            raise S3Error(
                "EntityTooLarge", ProposedSize=self.size_hint, MaxSizeAllowed=MAX_PUT_BYTES
            )
        self._seen = 0
        self._md5 = hashlib.md5(usedforsecurity=False)
        self._is_unannounced = False  # the client did not announce the checksum
        self._decoded = memoryview(b"")  # data that did not fit the caller's buffer
        self._ended = False

    def ensure_checksum(self) -> None:
        """Requests a checksum even if the client sent none, with the algorithm that it named or the default one."""
        if self._wanted is None:
            self.add_checksum(self._named or DEFAULT_ALGORITHM)

    def add_checksum(self, algorithm: Algorithm) -> None:
        """Requests a checksum with this algorithm, even if the client announced none.

        Raises S3Error if the client announced a checksum with a different algorithm.
        """
        if self._wanted is None:
            self._wanted = ExpectedChecksum(algorithm, None)
            self._checksum = algorithm.new()
            self._is_unannounced = True
        elif self._wanted.algorithm is not algorithm:
            raise S3Error(
                "InvalidRequest",
                f"Checksum Type mismatch occurred, expected checksum Type: {algorithm.name.lower()}",
            )

    @property
    def digests(self) -> list[Hasher]:
        """The hashers that need every byte of the body, in order."""
        signatures = self._decoder.signatures if self._decoder is not None else None
        hashers = (self._md5, self._sha256, signatures, self._checksum)
        return [hasher for hasher in hashers if hasher is not None]

    async def readinto(self, buffer: memoryview) -> int:
        """See cluster.objects.model.Source."""
        if self._ended:
            return 0
        if self._decoder is None:
            count = await self._raw.readinto(buffer)
        else:
            count = await self._read_chunked(self._decoder, buffer)
        self._seen += count
        if self._seen > MAX_PUT_BYTES:
            raise S3Error("EntityTooLarge", MaxSizeAllowed=MAX_PUT_BYTES)
        self._ended = count == 0
        return count

    async def _read_chunked(self, decoder: ChunkDecoder, buffer: memoryview) -> int:
        """Reads into the caller's buffer and decodes in place.

        If that buffer is small, an intermediate one is used, to avoid parsing the framing in tiny pieces.
        """
        while not self._decoded:
            target = buffer
            if len(buffer) < _MIN_READ_BYTES:
                target = memoryview(bytearray(_MIN_READ_BYTES))
            count = await self._raw.readinto(target)
            if not count:
                decoder.finish()
                return 0
            size = await _decode_in_turns(decoder, target[:count])
            if size and target is buffer:
                return size
            self._decoded = target[:size]
        count = min(len(buffer), len(self._decoded))
        buffer[:count] = self._decoded[:count]
        self._decoded = self._decoded[count:]
        return count

    def verify(self, size: int) -> VerifiedBody:
        """Verifies the body after its last byte. If this raises S3Error, the body must not be committed."""
        if self._decoder is None and self.size_hint is not None and size != self.size_hint:
            raise S3Error("IncompleteBody")
        if self._decoded_length not in {None, size}:  # the framing would be stored as data
            raise S3Error(
                "InvalidRequest",
                "The length of the body is not x-amz-decoded-content-length. "
                "An aws-chunked body needs a STREAMING form in x-amz-content-sha256.",
            )
        if self._decoder is not None and self._decoder.signatures is not None:
            self._decoder.signatures.digest()
        md5 = self._md5.digest()
        if self._sha256 is not None:
            sha256 = self._sha256.hexdigest()
            if not hmac.compare_digest(sha256, self._form):
                raise S3Error(
                    "XAmzContentSHA256Mismatch",
                    ClientComputedContentSHA256=self._form,
                    S3ComputedContentSHA256=sha256,
                )
        if self._content_md5 is not None and self._content_md5 != md5:
            raise S3Error(
                "BadDigest",
                "The Content-MD5 you specified did not match what we received.",
                ExpectedDigest=self._content_md5.hex(),
                CalculatedDigest=encode_value(md5),
            )
        if self._wanted is None or self._checksum is None:
            return VerifiedBody(size, md5, None)
        algorithm = self._wanted.algorithm
        computed = self._checksum.digest()
        if not self._is_unannounced:
            expected = self._wanted.value or self._checksum_in_trailer(algorithm)
            if expected != computed:
                raise S3Error(
                    "BadDigest",
                    f"The {algorithm.name} you specified did not match the calculated checksum.",
                )
        return VerifiedBody(size, md5, (algorithm, computed))

    def _checksum_in_trailer(self, algorithm: Algorithm) -> bytes:
        """Parses the checksum that has followed the data. Raises S3Error if it is missing or malformed."""
        if self._decoder is None or algorithm.header not in self._decoder.trailers:
            raise S3Error("MalformedTrailerError")
        return parse_value(algorithm, self._decoder.trailers[algorithm.header].decode("latin-1"))

    async def read_all(self, limit: int) -> bytes:
        """Reads and verifies a small body, such as XML, and waits for the caller's turn to parse it.

        Raises:
            S3Error: The body is invalid, or exceeds `limit` bytes.
            OverloadedError: The requester has used up its share of the memory for documents.
        """
        if self.size_hint is not None and self.size_hint > limit:
            raise S3Error("MaxMessageLengthExceeded", MaxMessageLengthBytes=limit)
        data = bytearray()
        buffer = memoryview(bytearray(_SCRATCH_BYTES))
        while count := await self.readinto(buffer):
            data += buffer[:count]
            if len(data) > limit:
                raise S3Error("MaxMessageLengthExceeded", MaxMessageLengthBytes=limit)
            if self._memory is not None:
                self._memory.grow_to(len(data))
        if len(data) > _QUICK_BYTES:
            await wait_for_turn()
        for digest in self.digests:
            digest.update(data)
        self.verify(len(data))
        return bytes(data)

    @property
    def is_protected(self) -> bool:
        """Whether the client sent a checksum or MD5 of the body, which DeleteObjects requires."""
        has_checksum = self._wanted is not None and not self._is_unannounced
        return has_checksum or self._content_md5 is not None


def _new_decoder(head: RequestHead, verified: Verified, decoded_length: int | None) -> ChunkDecoder:
    if decoded_length is None:
        raise S3Error("MissingContentLength")
    trailer = (head.headers.get(b"x-amz-trailer") or "").strip().lower().encode()
    return ChunkDecoder(verified.payload, verified, decoded_length, trailer or None)


def _unknown_form(form: str) -> S3Error:
    if form.startswith("STREAMING-"):
        return S3Error("NotImplemented", f"x-amz-content-sha256 {form} is not supported.")
    return S3Error(
        "InvalidArgument",
        "x-amz-content-sha256 must be UNSIGNED-PAYLOAD, a STREAMING form, or a valid sha256 value.",
    )


async def _decode_in_turns(decoder: ChunkDecoder, raw: memoryview) -> int:
    """Decodes the bytes in place, and returns the length of their data."""
    offset, size = decoder.decode(raw)
    while offset < len(raw):
        with trio.CancelScope(shield=True):  # a cancelled read must not lose bytes
            await wait_for_turn()
        offset, size = decoder.decode(raw, offset, size)
    return size


def _decoded_length(head: RequestHead) -> int | None:
    text = head.headers.get(b"x-amz-decoded-content-length")
    if text is None:
        return None
    if not re.fullmatch(r"[0-9]{1,19}", text):
        raise S3Error("InvalidArgument", "x-amz-decoded-content-length is not a number.")
    return int(text)
