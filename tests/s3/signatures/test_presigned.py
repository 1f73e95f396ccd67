"""Tests presigned URLs, into which the JavaScript SDK and botocore move request headers."""

import pytest

from s3.errors import S3Error
from s3.signatures.presigned import with_headers_of_query
from tests.support.s3.signature_examples import head_of

# As the SDK for JavaScript 3.1178 makes it for a PutObject with metadata.
BY_JAVASCRIPT = (
    "/bkt/k?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Content-Sha256=UNSIGNED-PAYLOAD"
    "&X-Amz-Credential=a%2F20261217%2Fus-east-1%2Fs3%2Faws4_request&X-Amz-Date=20261217T091950Z&X-Amz-Expires=60"
    "&X-Amz-Signature=cf1a489766b85feef2989ab6bde7a383f8dc64dd3ede1f51b63078d94761e3f8&X-Amz-SignedHeaders=host"
    "&x-amz-checksum-crc32=AAAAAA%3D%3D&x-amz-meta-a=b&x-amz-sdk-checksum-algorithm=CRC32&x-id=PutObject"
)


def added(target, *sent):
    head = head_of("PUT", target, sent)
    return dict(with_headers_of_query(head).headers.items[len(sent) :])


def test_parameters_that_are_headers_count_as_sent():
    assert added(BY_JAVASCRIPT) == {
        b"x-amz-meta-a": b"b", b"x-amz-sdk-checksum-algorithm": b"CRC32"
    }  # fmt: skip
    assert added("/b/k?X-Amz-Signature=1&X-Amz-Meta-A=%20b%20") == {b"x-amz-meta-a": b"b"}
    assert added("/b/k?Signature=1&x-amz-checksum-crc32=AAAAAA%3D%3D&content-type=a%2Fb") == {
        b"x-amz-checksum-crc32": b"AAAAAA==", b"content-type": b"a/b"
    }  # fmt: skip


def test_a_sent_header_takes_precedence_over_the_url():
    assert added("/b/k?Signature=1&x-amz-meta-a=b", ("x-amz-meta-a", "c")) == {}


def test_no_header_overrides_a_parameter_that_version_4_has_signed():
    target = "/b/k?X-Amz-Signature=1&x-amz-meta-a=b"
    assert added(target, ("x-amz-meta-a", "b")) == {}
    with pytest.raises(S3Error, match="contradicts"):
        added(target, ("x-amz-meta-a", "c"))


def test_parameters_of_an_unsigned_url_do_not_become_headers():
    assert added("/b/k?x-amz-copy-source=other/key") == {}


@pytest.mark.parametrize("value", ["%0D%0Ax:y", "a%00", "%7F"])
def test_a_value_that_no_header_can_have_is_refused(value):
    with pytest.raises(S3Error) as caught:
        with_headers_of_query(head_of("PUT", f"/b/k?Signature=1&x-amz-meta-a={value}", []))
    assert caught.value.code == "InvalidArgument"
