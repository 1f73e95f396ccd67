"""AWS's published upload with a signed trailer is accepted, and altered forms of it are refused."""

import base64
import hashlib
import hmac

import pytest

from s3.bodies.aws_chunked import UNSIGNED_TRAILER, ChunkDecoder
from s3.bodies.decoding import SignedBody
from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import parse, verify
from tests.support.s3.raw_body import Raw, drain
from tests.support.s3.signature_examples import ACCESS, DAY, SECRET
from tests.support.s3.trailer_example import (
    CHECKSUM,
    CHUNKS,
    DATA,
    SCOPE,
    SEED,
    TRAILER,
    TRAILER_SIGNATURE,
)

# "Signature calculations for the Authorization Header: Including trailing headers", S3 API reference
FORM = "STREAMING-AWS4-HMAC-SHA256-PAYLOAD-TRAILER"
HEADERS = {
    "content-encoding": "aws-chunked",
    "host": "s3.amazonaws.com",
    "x-amz-content-sha256": FORM,
    "x-amz-date": "20130524T000000Z",
    "x-amz-decoded-content-length": "66560",
    "x-amz-storage-class": "REDUCED_REDUNDANCY",
    "x-amz-trailer": "x-amz-checksum-crc32c",
}
# minio-go sends the newline that is signed, too, and then ends the line.
TRAILER_OF_GO = TRAILER.replace(f"{CHECKSUM}\r\n", f"{CHECKSUM}\n\r\n")


def head(**changes: str) -> RequestHead:
    """The request's head, signed as published."""
    authorization = (
        f"AWS4-HMAC-SHA256 Credential={ACCESS}/{SCOPE},SignedHeaders={';'.join(HEADERS)},Signature={SEED}"
    )  # fmt: skip
    sent = HEADERS | changes | {"authorization": authorization}
    return RequestHead(
        method="PUT", path=b"/examplebucket/chunkObject.txt", query=b"", remote="",
        headers=Headers((name.encode(), value.encode()) for name, value in sent.items()),
    )  # fmt: skip


def body(raw: bytes, piece: int = 1 << 20) -> SignedBody:
    request = head()
    signed = parse(request)
    assert signed is not None
    verified = verify(request, signed, secret=SECRET, region="us-east-1", now=DAY)
    return SignedBody(request, Raw(DATA + raw, piece), verified)


def test_the_published_values_are_those_of_another_implementation() -> None:
    key = f"AWS4{SECRET}".encode()
    for part in SCOPE.split("/"):
        key = hmac.new(key, part.encode(), hashlib.sha256).digest()

    def sign(kind: str, *lines: str) -> str:
        text = "\n".join((kind, "20130524T000000Z", SCOPE, *lines))
        return hmac.new(key, text.encode(), hashlib.sha256).hexdigest()

    def digest(data: str) -> str:
        return hashlib.sha256(data.encode()).hexdigest()

    lines = "".join(f"{name}:{value}\n" for name, value in HEADERS.items())
    canonical = f"PUT\n/examplebucket/chunkObject.txt\n\n{lines}\n{';'.join(HEADERS)}\n{FORM}"
    assert sign("AWS4-HMAC-SHA256", digest(canonical)) == SEED
    previous = SEED
    for size, published in CHUNKS:
        wanted = sign("AWS4-HMAC-SHA256-PAYLOAD", previous, digest(""), digest("a" * size))
        assert wanted == published
        previous = published
    assert base64.b64encode(_crc32c(b"a" * 66560).to_bytes(4, "big")).decode() == CHECKSUM
    trailer = digest(f"x-amz-checksum-crc32c:{CHECKSUM}\n")
    assert sign("AWS4-HMAC-SHA256-TRAILER", previous, trailer) == TRAILER_SIGNATURE


def _crc32c(data: bytes) -> int:
    """Computes the CRC bit by bit (RFC 3720 appendix B.4), independently of the library under test."""
    value = 0xFFFFFFFF
    for byte in data:
        value ^= byte
        for _ in range(8):
            value = (value >> 1) ^ (0x82F63B78 if value & 1 else 0)
    return value ^ 0xFFFFFFFF


@pytest.mark.parametrize("piece", [1 << 20, 1000, 7])
@pytest.mark.parametrize("trailer", [TRAILER, TRAILER[:-2], TRAILER_OF_GO])
async def test_the_published_upload_with_a_trailer_is_accepted(trailer: str, piece: int) -> None:
    data, verified_body = await drain(body(trailer.encode(), piece))
    assert data == b"a" * 66560
    assert verified_body.checksum[0].name == "CRC32C"
    assert base64.b64encode(verified_body.checksum[1]).decode() == CHECKSUM


@pytest.mark.parametrize(
    ("trailer", "code"),
    [
        (TRAILER.replace("d81f", "d81e"), "SignatureDoesNotMatch"),
        (TRAILER.replace(TRAILER_SIGNATURE, "\u00e9" * 32), "SignatureDoesNotMatch"),
        (TRAILER.replace(CHECKSUM, "AAAAAA=="), "SignatureDoesNotMatch"),
        (TRAILER.replace("crc32c", "crc32"), "MalformedTrailerError"),
        ("\r\n", "MalformedTrailerError"),
        ("", "MalformedTrailerError"),
        (TRAILER[:34] + "\r\n", "MalformedTrailerError"),
        (TRAILER[TRAILER.index("x-amz-trailer") :], "SignatureDoesNotMatch"),
        (TRAILER.replace(TRAILER_SIGNATURE, "d81f"), "MalformedTrailerError"),
        (TRAILER + "x", "IncompleteBody"),
        (TRAILER_OF_GO + "x-amz-meta-a:b\r\n", "IncompleteBody"),
        (f"x-amz-checksum-crc32c:{CHECKSUM}\r\n" + TRAILER, "MalformedTrailerError"),
    ],
)
async def test_a_trailer_that_is_not_the_signed_one_is_refused(trailer: str, code: str) -> None:
    with pytest.raises(S3Error) as caught:
        await drain(body(trailer.encode()))
    assert caught.value.code == code


def test_tiny_and_large_chunks_are_decoded_in_place() -> None:
    signed = parse(head())
    assert signed is not None
    verified = verify(head(), signed, secret=SECRET, region="us-east-1", now=DAY)
    decoder = ChunkDecoder(UNSIGNED_TRAILER, verified, 1 << 20, None)

    def decode_all(data: bytes) -> int:
        raw = memoryview(bytearray(data))
        at = size = 0
        while at < len(raw):
            at, size = decoder.decode(raw, at, size)
        assert raw[:size] == b"x" * size
        return size

    few = b"1\r\nx\r\n" * 1000 + b"2000\r\n" + b"x" * 8192 + b"\r\n"
    assert decode_all(few) == 9192
    assert decode_all(b"1\r\nx\r\n" * 1000) == 1000


def test_changing_the_announced_trailer_invalidates_the_signature() -> None:
    request = head(**{"x-amz-trailer": "x-amz-checksum-crc32"})
    signed = parse(request)
    assert signed is not None
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        verify(request, signed, secret=SECRET, region="us-east-1", now=DAY)
