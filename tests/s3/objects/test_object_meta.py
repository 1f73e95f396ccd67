"""Object attributes are stored unchanged and compactly."""

import msgspec
import pytest
from hypothesis import given, strategies as st

from s3.encryption.segments import Encryption
from s3.errors import S3Error
from s3.objects.lock import Lock
from s3.objects.metadata import (
    ObjectMeta,
    PartMeta,
    decode,
    decode_part,
    encode,
    from_headers,
    response_headers,
    with_checksum,
)
from s3.protocol.checksums import ALGORITHMS
from s3.protocol.messages import Headers, http_date

WORDS = st.text(st.characters(exclude_categories=["Cs"]), max_size=20)


@given(
    st.builds(
        ObjectMeta, content_type=WORDS, headers=st.dictionaries(WORDS, WORDS, max_size=3),
        user=st.dictionaries(WORDS, st.binary(max_size=20), max_size=3), checksum=WORDS,
        checksum_type=WORDS, checksum_value=WORDS,
        storage_class=WORDS, tags=st.dictionaries(WORDS, WORDS, max_size=3),
    )
)  # fmt: skip
def test_attributes_round_trip(meta: ObjectMeta) -> None:
    assert decode(encode(meta)) == meta


@given(WORDS, WORDS)
def test_attributes_of_parts_round_trip(checksum: str, value: str) -> None:
    part = PartMeta(checksum=checksum, value=value)
    assert decode_part(encode(part)) == part


def test_empty_attributes_decode_to_the_defaults() -> None:
    assert decode(b"") == ObjectMeta()
    assert decode_part(b"") == PartMeta()
    assert len(encode(ObjectMeta())) <= 47


def test_an_older_record_is_read() -> None:
    plain = ObjectMeta(content_type="a/b", user={"k": b"v"})
    shorter = encode(plain)
    assert shorter[0] == 0x9E  # an array of fourteen; the last eight came later
    later = sum(
        len(msgspec.msgpack.encode(value))
        for value in ("", {}, None, Lock(), Encryption(), {}, "", "")
    )
    without_last = bytes([0x96]) + shorter[1:-later]
    assert decode(without_last) == plain


NAMES = st.sampled_from([
    b"content-type", b"cache-control", b"content-encoding", b"expires", b"x-amz-meta-a", b"x-amz-meta-", b"x-amz-acl",
    b"x-amz-storage-class", b"x-amz-tagging", b"x-amz-grant-read", b"host",
])  # fmt: skip
VALUES = st.binary(max_size=30).map(
    lambda value: bytes(c for c in value if c >= 0x20 and c != 0x7F)
)


@given(st.lists(st.tuples(NAMES, VALUES), max_size=8))
def test_arbitrary_headers_give_attributes_or_an_error(items: list[tuple[bytes, bytes]]) -> None:
    try:
        meta = from_headers(Headers(items))
    except S3Error as error:
        assert error.status in {400, 501}  # noqa: PT017
        return
    assert decode(encode(meta)) == meta
    for name, value in response_headers(meta, {}):
        assert b"\r" not in name + value
        assert b"\n" not in name + value


def test_a_repeated_name_is_joined() -> None:
    meta = from_headers(Headers([(b"x-amz-meta-a", b"1"), (b"x-amz-meta-a", b"2")]))
    assert meta.user == {"a": b"1,2"}


@pytest.mark.parametrize("value", ["grün".encode(), "grün".encode("latin-1"), b"\xff\x80"])
def test_metadata_is_returned_byte_for_byte(value: bytes) -> None:
    meta = decode(encode(from_headers(Headers([(b"x-amz-meta-colour", value)]))))
    assert (b"x-amz-meta-colour", value) in response_headers(meta, {})


def test_a_checksum_is_added() -> None:
    meta = with_checksum(ObjectMeta(), (ALGORITHMS["CRC32"], b"\0\0\0\1"))
    assert (meta.checksum, meta.checksum_type, meta.checksum_value) == (
        "CRC32",
        "FULL_OBJECT",
        "AAAAAQ==",
    )
    assert with_checksum(meta, None) is meta


def test_dates() -> None:
    assert http_date(784_111_777) == b"Sun, 06 Nov 1994 08:49:37 GMT"


@pytest.mark.parametrize(
    "name",
    [
        b"cache-control", b"content-md5", b"content-type", b"if-match", b"if-unmodified-since", b"range", b"x-amz-acl",
        b"x-amz-checksum-crc32", b"x-amz-grant-read", b"x-amz-meta-a", b"x-amz-object-lock-mode",
        b"x-amz-server-side-encryption", b"x-amz-storage-class", b"x-amz-tagging", b"x-amz-write-offset-bytes",
    ],
)  # fmt: skip
def test_headers_that_describe_the_object_are_not_plain(name):
    signed = [(b"host", b"s3"), (b"x-amz-date", b"now"), (b"authorization", b"key")]
    assert Headers(signed).are_plain
    assert not Headers([*signed, (name, b"1")]).are_plain
