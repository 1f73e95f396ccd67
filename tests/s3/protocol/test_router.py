"""The router recognises all of AWS's operations and sub-resources, and leaves keys unchanged."""

import gzip
import json
from pathlib import Path
from typing import Any

import botocore
import pytest
from hypothesis import given, strategies as st

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from s3.protocol.router import NOT_IMPLEMENTED, POST_OBJECT, Route
from tests.support.s3.client import BY_NAME, route

PLAIN = {
    "ListBuckets", "ListObjects", "CreateBucket", "HeadBucket", "DeleteBucket", "GetObject", "PutObject", "HeadObject",
    "DeleteObject",
}  # fmt: skip


def route_of(
    method: str,
    path: str,
    query: str = "",
    *headers: tuple[bytes, bytes],
    domains: tuple[str, ...] = (),
) -> Route:
    head = RequestHead(
        method=method, path=path.encode(), query=query.encode(), headers=Headers(headers), remote=""
    )
    return route(head, domains)


def aws_model() -> dict[str, Any]:
    directory = Path(botocore.__file__).parent / "data/s3/2006-03-01"
    zipped = directory / "service-2.json.gz"
    if zipped.exists():
        return json.loads(gzip.decompress(zipped.read_bytes()))
    return json.loads((directory / "service-2.json").read_text())


MODEL = aws_model()


@pytest.mark.parametrize("name", sorted(MODEL["operations"]))
def test_no_operation_of_aws_is_mistaken_for_a_plain_one(name: str) -> None:
    operation = MODEL["operations"][name]
    path, _, query = operation["http"]["requestUri"].partition("?")
    path = path.replace("{Bucket}", "bkt").replace("{Key+}", "k")
    shape = MODEL["shapes"].get(operation.get("input", {}).get("shape"), {})
    headers = []
    for required in shape.get("required", []):
        member = shape["members"][required]
        if member.get("location") == "querystring":
            query += f"&{member['locationName']}=1"
        if required == "CopySource":
            headers.append((b"x-amz-copy-source", b"bkt/k"))
    query += f"&x-id={name}"
    found = route_of(operation["http"]["method"], path, query, *headers).operation
    assert found in {NOT_IMPLEMENTED, *BY_NAME}
    if name in BY_NAME:
        assert found == name
    elif name != "ListDirectoryBuckets":
        assert found not in PLAIN


@pytest.mark.parametrize(
    ("method", "path", "query", "operation"),
    [
        ("GET", "/", "", "ListBuckets"),
        ("GET", "/", "x-id=ListBuckets", "ListBuckets"),
        ("GET", "/bkt", "", "ListObjects"),
        ("GET", "/bkt/", "list-type=2&prefix=", "ListObjectsV2"),
        ("GET", "/bkt", "list-type=1", "ListObjects"),
        ("PUT", "/bkt", "inventory", "NotImplemented"),
        ("PUT", "/bkt", "inventory=", "NotImplemented"),
        ("PUT", "/bkt", "tagging", "PutBucketTagging"),
        ("PUT", "/bkt", "versioning", "PutBucketVersioning"),
        ("POST", "/bkt", "versioning", "NotImplemented"),
        ("PUT", "/bkt", "something-new", "NotImplemented"),
        ("DELETE", "/bkt", "cors", "DeleteBucketCors"),
        ("DELETE", "/bkt", "uploadId=1", "NotImplemented"),
        ("DELETE", "/bkt/", "tagging", "DeleteBucketTagging"),
        ("POST", "/bkt", "", "PostObject"),
        ("POST", "/bkt", "select", "NotImplemented"),
        ("POST", "/bkt", "delete=", "DeleteObjects"),
        ("PUT", "/bkt/k", "acl", "PutObjectAcl"),
        ("PUT", "/bkt/k", "partNumber=1", "NotImplemented"),
        ("PUT", "/bkt/k", "partNumber=1&uploadId=x", "UploadPart"),
        ("PUT", "/bkt/k", "x-id=PutObject", "PutObject"),
        ("PUT", "/bkt/k", "X-Amz-Security-Token=", "PutObject"),
        ("PUT", "/bkt/k", "legal-hold", "PutObjectLegalHold"),
        ("DELETE", "/bkt/k", "versionId=null", "DeleteObject"),
        ("DELETE", "/bkt/k", "tagging", "DeleteObjectTagging"),
        ("DELETE", "/bkt/k", "policy", "NotImplemented"),
        ("DELETE", "/bkt/k", "uploadId=x", "AbortMultipartUpload"),
        ("GET", "/bkt/k", "uploadId=x", "ListParts"),
        ("GET", "/bkt/k", "part&partNumber=1&uploadId=x", "NotImplemented"),
        ("GET", "/bkt/k", "part=1", "GetObject"),
        ("GET", "/bkt/k", "torrent", "NotImplemented"),
        ("POST", "/bkt/k", "uploads", "CreateMultipartUpload"),
        ("POST", "/bkt/k", "select&select-type=2", "NotImplemented"),
        ("POST", "/bkt/k", "restore", "NotImplemented"),
        ("HEAD", "/bkt/k", "partNumber=2", "HeadObject"),
        ("HEAD", "/bkt", "", "HeadBucket"),
    ],
)
def test_the_operation_of_a_request(method: str, path: str, query: str, operation: str) -> None:
    assert route_of(method, path, query).operation == operation


@pytest.mark.parametrize(
    ("method", "path", "allowed"),
    [("PUT", "/", b"GET"), ("PATCH", "/bkt", b"GET, PUT, HEAD, DELETE"),
     ("PATCH", "/bkt/k", b"GET, PUT, HEAD, DELETE")],
)  # fmt: skip
def test_a_method_that_is_not_allowed_gives_405(method: str, path: str, allowed: bytes) -> None:
    with pytest.raises(S3Error) as caught:
        route_of(method, path)
    assert caught.value.status == 405
    assert caught.value.headers == ((b"Allow", allowed),)


@pytest.mark.parametrize(
    ("path", "bucket", "key"),
    [
        ("/bkt", "bkt", None),
        ("/bkt/", "bkt", None),
        ("/bkt/k", "bkt", b"k"),
        ("/bkt/a/", "bkt", b"a/"),
        ("/bkt//a//b", "bkt", b"/a//b"),
        ("/bkt/../x/./y", "bkt", b"../x/./y"),
        ("/bkt/a+b%20c%2Fd%00", "bkt", b"a+b c/d\0"),
        ("/bkt/%2525", "bkt", b"%25"),
        ("/bkt/%E2%82%AC", "bkt", "€".encode()),
    ],
)
def test_a_path_is_decoded_once(path: str, bucket: str, key: bytes | None) -> None:
    found = route_of("GET", path)
    assert (found.bucket, found.key) == (bucket, key)


@pytest.mark.parametrize("method", ["GET", "PUT", "DELETE"])
@pytest.mark.parametrize("path", ["//", "//bkt", "//bkt/k"])
def test_an_empty_bucket_name_does_not_list_the_buckets(method: str, path: str) -> None:
    with pytest.raises(S3Error) as caught:
        route_of(method, path)
    assert caught.value.code == "InvalidBucketName"


def test_two_sub_resources_are_refused() -> None:
    with pytest.raises(S3Error, match="acl, tagging"):
        route_of("PUT", "/bkt/k", "tagging&acl")


def test_the_key_of_a_preflight_is_checked() -> None:
    with pytest.raises(S3Error) as caught:
        route_of("OPTIONS", "/bkt/%ff")
    assert caught.value.code == "InvalidURI"


def test_keys_have_limits() -> None:
    assert route_of("GET", "/bkt/" + "k" * 1024).key == b"k" * 1024
    for path, code in (("/bkt/" + "k" * 1025, "KeyTooLongError"), ("/bkt/%ff", "InvalidURI")):
        with pytest.raises(S3Error) as caught:
            route_of("GET", path)
        assert caught.value.code == code


@pytest.mark.parametrize(
    ("host", "path", "bucket", "key"),
    [
        (b"bkt.s3.example.com", "/a/b", "bkt", b"a/b"),
        (b"BKT.S3.Example.com:9000", "/", "bkt", None),
        (b"my.dotted.bkt.s3.example.com", "/k", "my.dotted.bkt", b"k"),
        (b"s3.example.com", "/bkt/k", "bkt", b"k"),
        (b"10.0.0.1:9000", "/bkt/k", "bkt", b"k"),
        (b"elsewhere.com", "/bkt/k", "bkt", b"k"),
    ],
)
def test_a_bucket_in_the_host(host: bytes, path: str, bucket: str, key: bytes | None) -> None:
    nested = ("example.com", "s3.example.com")
    for domains in (nested[1:], nested, nested[::-1]):
        found = route_of("GET", path, "", (b"host", host), domains=domains)
        assert (found.bucket, found.key) == (bucket, key)


@given(
    st.sampled_from(["GET", "PUT", "HEAD", "DELETE", "POST", "PATCH"]),
    st.binary(max_size=80),
    st.binary(max_size=80),
    st.binary(max_size=40),
)
def test_any_request_has_an_operation_or_an_error(
    method: str, path: bytes, query: bytes, host: bytes
) -> None:
    head = RequestHead(
        method=method, path=b"/" + path, query=query, headers=Headers([(b"host", host)]), remote=""
    )
    try:
        found = route(head, ("s3.example.com",))
    except S3Error:
        return
    assert found.operation in {POST_OBJECT, NOT_IMPLEMENTED, *BY_NAME}
    assert found.key != b""
