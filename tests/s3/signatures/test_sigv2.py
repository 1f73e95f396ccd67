"""Signature Version 2 is checked against AWS's published examples, botocore, and each kind of invalid request."""

import datetime as dt
from urllib.parse import quote, urlencode, urlsplit

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from s3.protocol.router import (
    host_bucket,
)
from s3.signatures.presigned import with_headers_of_query
from s3.signatures.sigv2 import parse_v2, verify_v2
from tests.support.s3.signature_examples import ACCESS, SECRET, head_of

PATH_HOST = "s3.us-west-1.amazonaws.com"
BUCKET_HOST = f"awsexamplebucket1.{PATH_HOST}"


def seconds(date):
    return dt.datetime.strptime(date, "%a, %d %b %Y %H:%M:%S %z").timestamp()


def check(head, *, now, secret=SECRET, access=ACCESS, bucket=None):
    head = with_headers_of_query(head)
    signed = parse_v2(head)
    if signed is None:
        return None
    return verify_v2(
        head, signed,
        host_bucket=bucket or host_bucket(head, (PATH_HOST,)),
        secret=secret if signed.access_key == access else None, now=now,
    )  # fmt: skip


# "Signing and authenticating REST requests", S3 user guide: method, host, target, date, signature, other headers.
PUBLISHED = [
    ("GET", BUCKET_HOST, "/photos/puppy.jpg", "Tue, 27 Mar 2007 19:36:42 +0000", "qgk2+6Sv9/oM7G3qLEjTH1a1l1g=", []),
    ("PUT", BUCKET_HOST, "/photos/puppy.jpg", "Tue, 27 Mar 2007 21:15:45 +0000", "iqRzw+ileNPu1fhspnRs8nOjjIA=",
     [("Content-Type", "image/jpeg"), ("Content-Length", "94328")]),
    ("GET", BUCKET_HOST, "/?prefix=photos&max-keys=50&marker=puppy",
     "Tue, 27 Mar 2007 19:42:41 +0000", "m0WP8eCtspQl5Ahe6L1SozdX9YA=", []),
    ("GET", BUCKET_HOST, "/?acl", "Tue, 27 Mar 2007 19:44:46 +0000", "82ZHiFIjc+WbcwFKGUVEQspPn+0=", []),
    ("DELETE", PATH_HOST, "/awsexamplebucket1/photos/puppy.jpg", "Tue, 27 Mar 2007 21:20:26 +0000",
     "XbyTlbQdu9Xw5o8P4iMwPktxQd8=", []),
    ("PUT", "static.awsexamplebucket1.net:8080", "/db-backup.dat.gz",
     "Tue, 27 Mar 2007 21:06:08 +0000", "dKZcB+bz2EPXgSdXZp9ozGeOM4I=",
     [("x-amz-acl", "public-read"), ("content-type", "application/x-download"),
      ("Content-MD5", "4gJE4saaMU4BqNR0kLY+lw=="),
      ("X-Amz-Meta-ReviewedBy", "joe@awsexamplebucket1.net"), ("X-Amz-Meta-ReviewedBy", "jane@awsexamplebucket1.net"),
      ("X-Amz-Meta-FileChecksum", "0x02661779"), ("X-Amz-Meta-ChecksumAlgorithm", "crc32"),
      ("Content-Disposition", "attachment; filename=database.dat"), ("Content-Encoding", "gzip")]),
    ("GET", PATH_HOST, "/", "Wed, 28 Mar 2007 01:29:59 +0000", "qGdzdERIC03wnaRNKh6OqZehG9s=", []),
    ("GET", PATH_HOST, "/dictionary/fran%C3%A7ais/pr%c3%a9f%c3%a8re",
     "Wed, 28 Mar 2007 01:49:49 +0000", "DNEZGsoieTZ92F3bUfSPQcbGmlM=", []),
]  # fmt: skip


def published(row, **changes):
    method, host, target, date, signature, more = PUBLISHED[row]
    headers = [("Host", host), ("Date", date), ("Authorization", f"AWS {ACCESS}:{signature}"), *more]  # fmt: skip
    vanity = host.removesuffix(":8080") if host.endswith(":8080") else None  # a bucket by DNS alias
    return replace(head_of(method, target, headers), **changes), seconds(date), vanity


@pytest.mark.parametrize("row", range(len(PUBLISHED)))
def test_the_published_header_examples_are_accepted(row):
    head, now, vanity = published(row)
    assert check(head, now=now, bucket=vanity).access_key == ACCESS


# The same page's example of a URL.
URL = (
    "/awsexamplebucket1/photos/puppy.jpg?AWSAccessKeyId=AKIAIOSFODNN7EXAMPLE&Signature={}&Expires=1175139620"
)  # fmt: skip


def test_a_published_url_is_accepted_until_it_expires():
    target = URL.format("NpgCjnDzrM%2BWFzoENXmpNDUsSn8%3D").replace(
        "awsexamplebucket1", "johnsmith"
    )
    head = head_of("GET", target, [("Host", PATH_HOST)])
    assert check(head, now=1175139620).presigned
    with pytest.raises(S3Error, match="expired") as caught:
        check(head, now=1175139621)
    assert caught.value.status == 403


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"now": 901}, "RequestTimeTooSkewed"),
        ({"now": -901}, "RequestTimeTooSkewed"),
        ({"secret": "other"}, "SignatureDoesNotMatch"),
        ({"access": "other"}, "InvalidAccessKeyId"),
    ],
)
def test_an_invalid_request_is_refused_with_its_error_code(change, code):
    head, now, _ = published(0)
    with pytest.raises(S3Error) as caught:
        check(head, **{**change, "now": now + change.get("now", 0)})
    assert (caught.value.code, caught.value.status) == (code, 403)


def test_a_changed_request_is_refused():
    head, now, _ = published(0)
    more = [
        (b"x-amz-copy-source", b"/other/key"),
        (b"content-type", b"text/html"),
        (b"x-amz-acl", b"private"),
    ]
    changed = [
        replace(head, method="PUT"),
        replace(head, path=b"/photos/puppy.jp"),
        replace(head, query=b"versionId=1"),
        replace(head, query=b"response-content-type=text/html"),
        *(replace(head, headers=Headers([*head.headers.items, item])) for item in more),
    ]
    for one in changed:
        with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
            check(one, now=now)


@pytest.mark.parametrize(
    ("target", "headers", "code"),
    [
        ("/", [("authorization", "AWS AKID")], "InvalidArgument"),
        ("/", [("authorization", "AWS :")], "InvalidArgument"),
        ("/", [("authorization", f"AWS {ACCESS}:x")], "AccessDenied"),
        ("/", [("authorization", f"AWS {ACCESS}:x"), ("date", "yesterday")], "AccessDenied"),
        ("/", [("authorization", f"AWS {ACCESS}:x"), ("authorization", "AWS4-HMAC-SHA256 x")], "InvalidArgument"),
        ("/?Signature=x", [("authorization", f"AWS {ACCESS}:x")], "InvalidArgument"),
        ("/?Signature=x&X-Amz-Signature=y", [], "InvalidArgument"),
        ("/?Signature=x&Expires=99", [], "AccessDenied"),
        (f"/?AWSAccessKeyId={ACCESS}&Signature=x&Signature=y&Expires=99", [], "AccessDenied"),
        (f"/?AWSAccessKeyId={ACCESS}&Signature=x&Expires=soon", [], "AccessDenied"),
        (f"/?AWSAccessKeyId={ACCESS}&Signature=%C3%A9&Expires=99", [], "SignatureDoesNotMatch"),
        (f"/?AWSAccessKeyId={ACCESS}&Signature=x&Expires=99&x-amz-meta-a=%0D%0Ab", [], "InvalidArgument"),
        (f"/?AWSAccessKeyId={ACCESS}&Signature=x&Expires=99",
         [("x-amz-content-sha256", "STREAMING-AWS4-HMAC-SHA256-PAYLOAD")], "InvalidRequest"),
    ],
)  # fmt: skip
def test_malformed_signatures_are_refused_clearly(target, headers, code):
    with pytest.raises(S3Error) as caught:
        check(head_of("GET", target, [("host", "h"), *headers]), now=50)
    assert caught.value.code == code


def test_other_signature_versions_are_not_parsed_as_version_2():
    assert check(head_of("GET", "/", [("host", "h")]), now=0) is None
    assert check(head_of("GET", "/", [("authorization", "AWS4-HMAC-SHA256 x")]), now=0) is None


texts = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=30)
header_texts = st.text(st.characters(min_codepoint=32, max_codepoint=126), max_size=20)
parameters = st.dictionaries(
    st.sampled_from(["prefix", "versionId", "uploadId", "acl", "response-content-type", "response-expires"]), texts,
)  # fmt: skip


def by_botocore(signer, method, key, query, headers):
    """Returns the target and the headers of a request that botocore has signed and prepared."""
    url = "http://127.0.0.1:9000/bucket/" + quote(key, safe="/~")
    if query:
        url += "?" + urlencode(query, quote_via=quote)
    request = botocore.awsrequest.AWSRequest(method=method, url=url, headers=headers)
    signer.add_auth(request)
    return urlsplit(request.url), list(request.headers.items())


@given(
    texts,
    parameters,
    st.dictionaries(
        st.sampled_from(["x-amz-meta-a", "X-Amz-Meta-b", "Content-Type"]), header_texts
    ),
)
def test_header_signatures_agree_with_botocore(key, query, headers):
    signer = botocore.auth.HmacV1Auth(botocore.credentials.Credentials(ACCESS, SECRET))
    url, sent = by_botocore(signer, "PUT", key, query, headers)
    head = head_of("PUT", f"{url.path}?{url.query}", [("host", "127.0.0.1:9000"), *sent])
    assert check(head, now=dt.datetime.now(dt.UTC).timestamp()).access_key == ACCESS


@given(texts, parameters, header_texts, st.booleans())
def test_url_signatures_agree_with_botocore(key, query, value, sent):
    """Headers that are signed into a URL count as sent, whether or not the client sends them again."""
    headers = {"x-amz-meta-a": value, "Content-Type": "text/plain"}
    signer = botocore.auth.HmacV1QueryAuth(botocore.credentials.Credentials(ACCESS, SECRET))
    url, _ = by_botocore(signer, "PUT", key, query, headers)
    head = head_of("PUT", f"{url.path}?{url.query}", [("host", "h"), *(headers.items() if sent else [])])  # fmt: skip
    assert check(head, now=dt.datetime.now(dt.UTC).timestamp()).presigned
    assert with_headers_of_query(head).headers.get(b"x-amz-meta-a").strip() == value.strip()


@given(st.text(max_size=200), st.text(max_size=40), st.binary(max_size=100))
def test_any_header_date_and_query_is_refused_or_parsed(header, date, query):
    headers = [
        (b"authorization", b"AWS " + header.encode("utf-8", "replace")),
        (b"date", date.encode("utf-8", "replace")),
    ]
    for items, text in ((headers, b""), ([], b"AWSAccessKeyId=a&Signature=b&Expires=9&" + query)):
        head = RequestHead(method="GET", path=b"/", query=text, remote="", headers=Headers(items))
        with pytest.raises(S3Error):
            check(head, now=0)
