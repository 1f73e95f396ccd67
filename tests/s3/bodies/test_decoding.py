"""Decoding of request bodies: AWS's published chunked upload, damaged encodings, and mismatches with the headers."""

import base64
import datetime as dt
import hashlib
import random

import pytest
import trio
from hypothesis import given, strategies as st

from s3.bodies.aws_chunked import SIGNED, UNSIGNED_TRAILER, ChunkDecoder
from s3.bodies.decoding import SignedBody
from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.sigv4 import Verified, signing_key
from tests.support.s3.raw_body import Raw, drain

SECRET = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY"
DAY = dt.datetime(2013, 5, 24, tzinfo=dt.UTC)


def verified(payload, signature="4f232c4386841ef735655705268965c44a0e4690baa4adea153f7db9fa80a0a9"):
    return Verified(
        access_key="AKIAIOSFODNN7EXAMPLE", payload=payload, presigned=False, signature=signature,
        amz_date="20130524T000000Z",
        scope="20130524/us-east-1/s3/aws4_request", signing_key=signing_key(SECRET, "20130524", "us-east-1"),
    )  # fmt: skip


def head_with(**headers):
    items = [(name.replace("_", "-").encode(), value.encode()) for name, value in headers.items()]
    return RequestHead(method="PUT", path=b"/b/k", query=b"", headers=Headers(items), remote="")


# "Example Calculations: Transferring a payload in multiple chunks", S3 API reference
CHUNKS = (
    (65536, "ad80c730a21e5b8d04586a2213dd63b9a0e99e0e2307b0ade35a65485a288648"),
    (1024, "0055627c9e194cb4542bae2aa5492e3c1575bbb81b612b7d234b86a503ef5497"),
    (0, "b6c6ea8a5354eaf15b3cb7646744f4275b71ea724fed81ceb9323e279d449df9"),
)
PUBLISHED = b"".join(
    b"%x;chunk-signature=%s\r\n%s\r\n" % (size, signature.encode(), b"a" * size)
    for size, signature in CHUNKS
)


@pytest.mark.parametrize("piece", [1 << 20, 1000, 7])
async def test_the_published_chunked_upload_is_accepted(piece):
    head = head_with(x_amz_decoded_content_length="66560")
    body = SignedBody(head, Raw(PUBLISHED, piece), verified("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"))
    data, verified_body = await drain(body)
    assert data == b"a" * 66560
    assert verified_body.md5 == hashlib.md5(data).digest()


class Impatient(Raw):
    """A body whose reader is cancelled in every second wait, before any data arrives."""

    def __init__(self, data, piece):
        super().__init__(data, piece)
        self.scope, self.turns = trio.CancelScope(), 0

    async def readinto(self, buffer):
        self.turns += 1
        if self.turns % 2:
            self.scope.cancel()
        await trio.lowlevel.checkpoint()
        return await super().readinto(buffer)

    async def drain(self, body):
        """Returns the body's data, and repeats each read that is cancelled."""
        data, buffer, count = b"", memoryview(bytearray(30_000)), None
        while count != 0:
            with trio.CancelScope() as self.scope:
                count = await body.readinto(buffer)
                data += bytes(buffer[:count])
        for digest in body.digests:
            digest.update(data)
        return data, body.verify(len(data))


@pytest.mark.parametrize("piece", [1 << 20, 1000, 7])
async def test_a_cancelled_read_loses_nothing(piece):
    raw = Impatient(PUBLISHED, piece)
    head = head_with(x_amz_decoded_content_length="66560")
    body = SignedBody(head, raw, verified("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"))
    assert (await raw.drain(body))[0] == b"a" * 66560
    for end in ("\r\n\r\n", "\r\n", "\n\r\n\r\n"):
        raw = Impatient(f"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:{CRC}{end}".encode(), piece)
        body = SignedBody(head_with(**TRAILED), raw, verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER"))
        assert (await raw.drain(body))[0] == b"hello"


@pytest.mark.parametrize("at", [3, 30, 100, 40_000, 65_630, 66_000, len(PUBLISHED) - 10])
async def test_a_changed_byte_of_a_signed_upload_is_refused(at):
    damaged = bytearray(PUBLISHED)
    damaged[at] ^= 1
    head = head_with(x_amz_decoded_content_length="66560")
    with pytest.raises(S3Error):
        await drain(
            SignedBody(head, Raw(bytes(damaged)), verified("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"))
        )


@pytest.mark.parametrize("keep", [0, 10, 66_000, len(PUBLISHED) - 90])
async def test_a_signed_upload_that_is_cut_off_is_refused(keep):
    head = head_with(x_amz_decoded_content_length="66560")
    with pytest.raises(S3Error):
        await drain(
            SignedBody(head, Raw(PUBLISHED[:keep]), verified("STREAMING-AWS4-HMAC-SHA256-PAYLOAD"))
        )


CRC = base64.b64encode((0x3610A686).to_bytes(4, "big")).decode()  # CRC32 of b"hello"
TRAILED = {"x_amz_decoded_content_length": "5", "x_amz_trailer": "x-amz-checksum-crc32"}


@pytest.mark.parametrize("end", ["\r\n\r\n", "\r\n", "\n\r\n\r\n"])  # the last is minio-go's
async def test_an_unsigned_trailer_is_checked(end):
    raw = f"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:{CRC}{end}".encode()
    data, verified_body = await drain(
        SignedBody(
            head_with(**TRAILED), Raw(raw, 3), verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
        )
    )
    assert data == b"hello"
    assert verified_body.checksum[0].name == "CRC32"


@pytest.mark.parametrize(
    "raw",
    [
        b"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:AAAAAA==\r\n\r\n",
        b"5\r\nhello\r\n0\r\n\r\n",
        b"5\r\nhello\r\n0\r\nnonsense\r\n\r\n",
        f"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:{CRC}\nx-amz-meta-a:b\r\n\r\n".encode(),
        b"5\r\nhello\r\n0\r\nx-amz-trailer-signature:00\r\n\r\n",
        f"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:{CRC}\r\nx-amz-checksum-sha1:x\r\n\r\n".encode(),
        f"5\r\nhello\r\n0\r\nx-amz-checksum-crc32:{CRC}\r\nx-amz-meta-a:b\r\n\r\n".encode(),
        b"4\r\nhell\r\n0\r\n\r\n",
        b"6\r\nhello!\r\n0\r\n\r\n",
        b"5\nhello\n0\n\n",
        b"5\r\nhelloX\r\n0\r\n\r\n",
        b"-5\r\nhello\r\n0\r\n\r\n",
        b"5\r\nhello\r\n0\r\n\r\nmore",
    ],
)
async def test_a_malformed_unsigned_upload_is_refused(raw):
    with pytest.raises(S3Error):
        await drain(
            SignedBody(
                head_with(**TRAILED), Raw(raw), verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
            )
        )


async def test_a_trailer_that_was_not_announced_is_not_ignored():
    head = head_with(x_amz_decoded_content_length="5")
    for trailer, fits in (("", True), (f"x-amz-checksum-crc32:{CRC}\r\n", False)):
        raw = f"5\r\nhello\r\n0\r\n{trailer}\r\n".encode()
        body = SignedBody(head, Raw(raw), verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER"))
        if fits:
            assert (await drain(body))[0] == b"hello"
        else:
            with pytest.raises(S3Error, match="MalformedTrailerError"):
                await drain(body)


SHA = hashlib.sha256(b"hello").hexdigest()
MD5 = base64.b64encode(hashlib.md5(b"hello").digest()).decode()


@pytest.mark.parametrize(
    ("payload", "headers", "code"),
    [
        (SHA, {}, None),
        ("UNSIGNED-PAYLOAD", {"content_md5": MD5, "x_amz_checksum_crc32": CRC}, None),
        (hashlib.sha256(b"other").hexdigest(), {}, "XAmzContentSHA256Mismatch"),
        (SHA, {"content_md5": base64.b64encode(bytes(16)).decode()}, "BadDigest"),
        (SHA, {"content_md5": "not base64"}, "InvalidDigest"),
        (SHA, {"x_amz_checksum_crc32": "AAAAAA=="}, "BadDigest"),
        (SHA, {"x_amz_checksum_crc32": "AAAA"}, "InvalidRequest"),
        (SHA, {"x_amz_checksum_crc32": CRC, "x_amz_checksum_sha1": CRC}, "InvalidRequest"),
        (SHA, {"x_amz_trailer": "x-amz-checksum-crc32"}, "MalformedTrailerError"),
        ("UNSIGNED-PAYLOAD", {"x_amz_decoded_content_length": "5"}, None),
        ("UNSIGNED-PAYLOAD", {"x_amz_decoded_content_length": "0"}, "InvalidRequest"),
        ("nonsense", {}, "InvalidArgument"),
        ("STREAMING-AWS4-ECDSA-P256-SHA256-PAYLOAD", {}, "NotImplemented"),
        ("STREAMING-UNSIGNED-PAYLOAD-TRAILER", {}, "MissingContentLength"),
    ],
)
async def test_a_body_must_match_its_headers(payload, headers, code):
    refused = None
    try:
        data, _ = await drain(SignedBody(head_with(**headers), Raw(b"hello"), verified(payload)))
    except S3Error as error:
        refused = error.code
    else:
        assert data == b"hello"
    assert refused == code


async def test_a_small_body_is_read_whole_and_bounded():
    assert await SignedBody(head_with(), Raw(b"hello"), verified(SHA)).read_all(5) == b"hello"
    with pytest.raises(S3Error, match="MaxMessageLengthExceeded"):
        await SignedBody(head_with(), Raw(b"hello"), verified(SHA)).read_all(4)
    with pytest.raises(S3Error, match="MaxMessageLengthExceeded"):
        await SignedBody(
            head_with(), Raw(b"hello", length=False), verified("UNSIGNED-PAYLOAD")
        ).read_all(4)


@given(
    st.lists(st.integers(1, 40_000), min_size=1, max_size=8),
    st.integers(1, 50_000),
    st.sampled_from([1, 4097, 8192, 100_000]),
)
def test_chunks_of_any_size_give_the_same_bytes(sizes, piece, buffer_size):
    data, at, raw = random.Random(1).randbytes(sum(sizes)), 0, b""
    for size in sizes:
        raw += b"%x\r\n%s\r\n" % (size, data[at : at + size])
        at += size
    head = head_with(x_amz_decoded_content_length=str(len(data)))
    raw += b"0\r\n\r\n"
    piece = max(piece, len(raw) // 100)
    body = SignedBody(head, Raw(raw, piece), verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER"))

    async def main():
        got, buffer = [], memoryview(bytearray(max(buffer_size, len(data) // 100)))
        while count := await body.readinto(buffer):
            got.append(bytes(buffer[:count]))
        assert b"".join(got) == data

    trio.run(main)


@given(st.binary(max_size=120))
def test_arbitrary_bytes_are_decoded_or_raise_an_s3_error(junk):
    async def main():
        with pytest.raises(S3Error):
            await drain(
                SignedBody(
                    head_with(**TRAILED), Raw(junk), verified("STREAMING-UNSIGNED-PAYLOAD-TRAILER")
                )
            )

    trio.run(main)


def decode_chunks(form, sizes):
    """Returns the number of bytes in chunks of these sizes, and the number of turns that decoding them has taken."""
    extension = b";chunk-signature=" + b"0" * 64 if form == SIGNED else b""
    raw = bytearray().join(b"%x%b\r\n%b\r\n" % (size, extension, bytes(size)) for size in sizes)
    decoder = ChunkDecoder(form, verified(form), sum(sizes), None)
    offset = size = turns = 0
    while offset < len(raw):
        offset, size = decoder.decode(memoryview(raw), offset, size)
        turns += 1
    return size, turns


@pytest.mark.parametrize(
    ("form", "size"), [(UNSIGNED_TRAILER, 1), (UNSIGNED_TRAILER, 1448), (SIGNED, 512)]
)
def test_any_number_of_small_chunks_is_decoded_in_short_turns(form, size):
    decoded, turns = decode_chunks(form, [size] * 3000)
    assert decoded == size * 3000
    assert turns >= 3000 / 32


def test_tiny_signed_chunks_are_limited_whatever_has_come_before():
    assert decode_chunks(SIGNED, [1] * 1000)[0] == 1000
    with pytest.raises(S3Error, match="InvalidChunkSizeError") as raised:
        decode_chunks(SIGNED, [4 << 20, *[1] * 1100])
    assert "512 bytes" in raised.value.message
