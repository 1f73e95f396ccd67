"""Decodes and verifies the aws-chunked content encoding, without I/O.

Each chunk has the following form. A chunk of size 0 ends the data, and is followed by trailers and an empty line.

    hex-size[;chunk-signature=<64 hex>] CRLF data CRLF

Each signature covers the previous one, so no signed chunk can be dropped, reordered or changed. ChunkDecoder removes
the framing as the bytes arrive. ChunkSignatures verifies the data later, together with the body's other digests.

Source: "Signature calculations: transfer payload in multiple chunks", S3 API Reference.
"""

import enum
import hmac
import re
from collections import deque
from hashlib import sha256

from s3.errors import S3Error
from s3.signatures.sigv4 import EMPTY_SHA256, Verified

SIGNED = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD"
SIGNED_TRAILER = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
UNSIGNED_TRAILER = "STREAMING-UNSIGNED-PAYLOAD-TRAILER"
FORMS = frozenset({SIGNED, SIGNED_TRAILER, UNSIGNED_TRAILER})
_MAX_LINE_BYTES = 4096
# AWS allows only the last chunk to be under 8 KiB, but its SDK for JavaScript sends each piece of a stream as a chunk.
# Like tiny chunks of HTTP, they cost a bounded time for each byte received, which is spent in short turns.
_SMALL_CHUNK_BYTES = 8192
_SMALL_CHUNKS_AT_ONCE = 32
# A signed chunk also takes memory until it is verified, so such chunks must have a minimum size on average.
_MEAN_SIGNED_BYTES = 512
_MAX_SHORTFALL_BYTES = 1024 * _MEAN_SIGNED_BYTES
_SIGNED_LINE = re.compile(rb"([0-9a-fA-F]{1,16});chunk-signature=([0-9a-f]{64})")
_PLAIN_LINE = re.compile(rb"([0-9a-fA-F]{1,16})(?:;[!-~]*)?")


class _Expected(enum.Enum):
    """The next line of the framing."""

    CHUNK = enum.auto()  # the line before the data
    CHUNK_END = enum.auto()  # the line ending after the data
    TRAILER = enum.auto()
    TRAILER_END = enum.auto()  # the second line ending after a trailer
    NOTHING = enum.auto()


class ChunkSignatures:
    """A digest that verifies the signature of each chunk. `update` may run in a worker thread."""

    def __init__(self, verified: Verified) -> None:
        self._verified = verified
        # The size and signature of each chunk that has not been verified yet.
        self._chunks: deque[tuple[int, str]] = deque()
        self._previous = verified.signature
        self._hash = sha256()
        self._hashed = 0  # bytes of the first pending chunk
        self._shortfall = 0  # bytes that the latest chunks lack of their minimum mean size

    def expect(self, size: int, signature: str) -> None:
        """Registers the next chunk. It must be called before the chunk's data is passed to `update`. Raises S3Error."""
        self._shortfall = max(0, self._shortfall + _MEAN_SIGNED_BYTES - size)
        if self._shortfall > _MAX_SHORTFALL_BYTES:
            raise S3Error(
                "InvalidChunkSizeError",
                f"Signed chunks must have at least {_MEAN_SIGNED_BYTES} bytes on average: send larger ones.",
            )
        self._chunks.append((size, signature))

    def update(self, data: bytes | bytearray | memoryview, /) -> None:
        """Hashes the next data of the body. Raises S3Error if a chunk does not match its signature."""
        view = memoryview(data)
        while view:
            size, signature = self._chunks[0]
            piece = view[: size - self._hashed]
            self._hash.update(piece)
            self._hashed += len(piece)
            view = view[len(piece) :]
            if self._hashed == size:
                self._check(signature)

    def digest(self) -> bytes:
        """Checks the last chunk, which is empty, and returns its signature. Raises S3Error."""
        if self._chunks:
            (size, signature), *others = self._chunks
            assert not size
            assert not others
            self._check(signature)
        return self._previous.encode()

    def _check(self, signature: str) -> None:
        text = f"{self._previous}\n{EMPTY_SHA256}\n{self._hash.hexdigest()}"
        check_signature(self._verified, "PAYLOAD", text, signature)
        self._chunks.popleft()
        self._previous = signature
        self._hash = sha256()
        self._hashed = 0


class ChunkDecoder:
    """A decoder that validates and removes the framing of one body. It registers signed chunks with `signatures`."""

    def __init__(
        self, form: str, verified: Verified, decoded_length: int, trailer: bytes | None
    ) -> None:
        assert form in FORMS
        self.signatures = None if form == UNSIGNED_TRAILER else ChunkSignatures(verified)
        self._has_trailer = form != SIGNED
        # A trailer that was not announced is refused, because nothing would check it.
        self._known = {trailer, b"x-amz-trailer-signature"}
        self._verified = verified
        self._previous = verified.signature  # of the last chunk
        self._expected = _Expected.CHUNK
        self._line = b""  # an incomplete line
        self._trailer = b""  # a trailer that awaits its second line ending
        self._left = 0  # bytes of data left in the current chunk
        self._missing = decoded_length  # bytes that no chunk has announced yet
        self._small_chunks = 0
        self.trailers: dict[bytes, bytes] = {}

    def decode(self, raw: memoryview, offset: int = 0, size: int = 0) -> tuple[int, int]:
        """Decodes the bytes from `offset` on in place, and appends their data to the first `size` bytes.

        Returns the new values of `offset` and `size`. It stops early after a few small chunks, which bounds its
        duration. Raises S3Error.
        """
        most_small_chunks = self._small_chunks + _SMALL_CHUNKS_AT_ONCE
        while offset < len(raw) and self._small_chunks < most_small_chunks:
            if self._left:
                count = min(self._left, len(raw) - offset)
                if size < offset:
                    raw[size : size + count] = raw[offset : offset + count]
                self._left -= count
                size += count
                offset += count
            else:
                offset += self._add_to_line(bytes(raw[offset : offset + _MAX_LINE_BYTES]))
        return offset, size

    def finish(self) -> None:
        """Raises S3Error unless the body is complete. The final empty line is optional, since some clients omit it."""
        if self._expected is _Expected.TRAILER and not self._line:
            self._check_line(b"\r\n")
        if self._expected is not _Expected.NOTHING:
            raise S3Error("IncompleteBody")

    def _add_to_line(self, raw: bytes) -> int:
        """Checks the current line if it ends in these bytes. Returns how many of them belong to it."""
        if self._expected is _Expected.NOTHING:
            raise S3Error("IncompleteBody", "There is data after the last chunk.")
        count = raw.find(b"\n") + 1 or len(raw)
        line = self._line + raw[:count]
        if len(line) > _MAX_LINE_BYTES:
            raise S3Error("InvalidChunkSizeError")
        self._line = b""
        if line.endswith(b"\n"):
            self._check_line(line)
        else:
            self._line = line
        return count

    def _check_line(self, line: bytes) -> None:
        """Checks a complete line. Only a trailer may end in a bare newline."""
        text = line.removesuffix(b"\r\n")
        has_bare_newline = text == line
        if self._expected is _Expected.TRAILER:
            # AWS signs a trailer with a newline appended, and minio-go sends that newline before the line's CRLF.
            if has_bare_newline:
                self._trailer = line[:-1]
                self._expected = _Expected.TRAILER_END
            else:
                self._check_trailer(text)
        elif self._expected is _Expected.TRAILER_END:
            if text:
                raise S3Error("MalformedTrailerError")
            self._check_trailer(self._trailer)
        elif has_bare_newline:
            raise S3Error("InvalidChunkSizeError")
        elif self._expected is _Expected.CHUNK_END:
            if text:
                raise S3Error("InvalidChunkSizeError")
            self._expected = _Expected.CHUNK
        else:
            self._check_chunk(text)

    def _check_chunk(self, line: bytes) -> None:
        pattern = _PLAIN_LINE if self.signatures is None else _SIGNED_LINE
        match = pattern.fullmatch(line)
        if match is None:
            raise S3Error("IncompleteBody" if not line else "InvalidChunkSizeError")
        size = int(match[1], 16)
        if size < _SMALL_CHUNK_BYTES:
            self._small_chunks += 1
        if size > self._missing:
            raise S3Error("IncompleteBody", "The body is longer than x-amz-decoded-content-length.")
        if self.signatures is not None:
            self._previous = match[2].decode()
            self.signatures.expect(size, self._previous)
        if size == 0 and self._missing:
            raise S3Error(
                "IncompleteBody", "The body is shorter than x-amz-decoded-content-length."
            )
        self._left = size
        self._missing -= size
        self._expected = _Expected.CHUNK_END if size else _Expected.TRAILER

    def _check_trailer(self, line: bytes) -> None:
        """Checks a line after the last chunk. An empty line ends the body."""
        if not line:
            self._check_trailers()
            self._expected = _Expected.NOTHING
            return
        name, colon, value = line.partition(b":")
        name = name.strip().lower()
        is_expected = self._has_trailer and name in self._known and name not in self.trailers
        if not colon or not is_expected:
            raise S3Error("MalformedTrailerError")
        self.trailers[name] = value.strip()
        self._expected = _Expected.TRAILER

    def _check_trailers(self) -> None:
        signature = self.trailers.pop(b"x-amz-trailer-signature", None)
        if self.signatures is None:
            if signature is not None:
                raise S3Error("MalformedTrailerError")
            return
        if not self._has_trailer:
            return
        if signature is None or len(signature) != 64:
            raise S3Error("MalformedTrailerError")
        text = b"".join(name + b":" + value + b"\n" for name, value in self.trailers.items())
        check_signature(
            self._verified,
            "TRAILER",
            f"{self._previous}\n{sha256(text).hexdigest()}",
            signature.decode("latin-1"),
        )


def check_signature(verified: Verified, kind: str, text: str, signature: str) -> None:
    """Verifies the signature of a chunk ("PAYLOAD") or of the trailers ("TRAILER"). Raises S3Error."""
    signed = f"AWS4-HMAC-SHA256-{kind}\n{verified.amz_date}\n{verified.scope}\n{text}"
    expected = hmac.digest(verified.signing_key, signed.encode(), "sha256").hex()
    if not hmac.compare_digest(expected.encode(), signature.encode("latin-1")):
        raise S3Error("SignatureDoesNotMatch", AWSAccessKeyId=verified.access_key)
