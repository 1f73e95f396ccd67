"""Signature Version 4 is checked against AWS's published examples, botocore, and each kind of invalid request."""

import datetime as dt
import hashlib
import hmac

import botocore.auth
import botocore.awsrequest
import botocore.credentials
import pytest
from hypothesis import given, strategies as st
from msgspec.structs import replace

from s3.errors import S3Error
from s3.protocol.messages import Headers, RequestHead
from s3.signatures.canonical import canonical_request
from s3.signatures.sigv4 import (
    EMPTY_SHA256,
    Scope,
    Signed,
    sign_request,
    signing_key,
)
from tests.support.s3.signature_examples import ACCESS, DAY, SECRET, check, head_of

PRESIGNED = (
    "/?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={}&X-Amz-Signature={}&X-Amz-SignedHeaders=host"
    "&X-Amz-Date=20130524T000000Z&X-Amz-Expires=9"
)

# "Examples: Signature Calculations", S3 API reference
EXAMPLE = head_of(
    "GET",
    "/test.txt",
    [
        ("Host", "examplebucket.s3.amazonaws.com"),
        (
            "Authorization",
            (
                "AWS4-HMAC-SHA256 Credential=AKIAIOSFODNN7EXAMPLE/20130524/us-east-1/s3/aws4_request,"
                "SignedHeaders=host;range;x-amz-content-sha256;x-amz-date,"
                "Signature=f0e8bdb87c964420e857bd35b5d6ed310bd44f0170aba48dd91039c6036bdb41"
            ),
        ),
        ("Range", "bytes=0-9"),
        ("x-amz-content-sha256", EMPTY_SHA256),
        ("x-amz-date", "20130524T000000Z"),
    ],
)


def test_the_published_header_example_is_accepted():
    assert check(EXAMPLE).access_key == ACCESS


def test_the_published_presigned_example_is_accepted():
    target = (
        "/test.txt?X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=AKIAIOSFODNN7EXAMPLE%2F20130524%2Fus-east-1%2Fs3%2F"
        "aws4_request&X-Amz-Date=20130524T000000Z&X-Amz-Expires=86400&X-Amz-SignedHeaders=host"
        "&X-Amz-Signature=aeeed9bbccd4d02ee5c0109b86d86835f995330da4c265957d157751f604d404"
    )
    head = head_of("GET", target, [("Host", "examplebucket.s3.amazonaws.com")])
    assert check(head).presigned
    with pytest.raises(S3Error, match="expired"):
        check(head, now=DAY + 86401)
    with pytest.raises(S3Error, match="not valid yet"):
        check(head, now=DAY - 3600)


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"now": DAY + 901}, "RequestTimeTooSkewed"),
        ({"now": DAY - 901}, "RequestTimeTooSkewed"),
        ({"secret": "other"}, "SignatureDoesNotMatch"),
        ({"access": "other"}, "InvalidAccessKeyId"),
        ({"region": "eu-west-1"}, "AuthorizationHeaderMalformed"),
    ],
)
def test_an_invalid_request_is_refused_with_its_error_code(change, code):
    with pytest.raises(S3Error) as caught:
        check(EXAMPLE, **change)
    assert caught.value.code == code


@pytest.mark.parametrize("date", ["20130524T000000Z", "Fri, 24 May 2013 00:00:00 GMT"])
def test_the_time_may_be_that_of_the_date_header(date):
    names = "date;host;range;x-amz-content-sha256"
    items = [
        (b"date", date.encode()) if name == b"x-amz-date" else (name, value)
        for name, value in EXAMPLE.headers.items
        if name != b"authorization"
    ]
    head = replace(EXAMPLE, headers=Headers(items))
    signed = Signed(
        scope=Scope(access_key=ACCESS, date="20130524", region="us-east-1", service="s3"),
        amz_date="20130524T000000Z", signed_headers=tuple(names.split(";")), signature="", payload=EMPTY_SHA256,
        presigned=False,
    )  # fmt: skip
    digest = hashlib.sha256(canonical_request(head, signed).encode()).hexdigest()
    to_sign = f"AWS4-HMAC-SHA256\n20130524T000000Z\n{signed.scope.text}\n{digest}"
    key = signing_key(SECRET, "20130524", "us-east-1")
    signature = hmac.new(key, to_sign.encode(), "sha256").hexdigest()
    value = f"AWS4-HMAC-SHA256 Credential={ACCESS}/{signed.scope.text},SignedHeaders={names},Signature={signature}"
    sent = replace(head, headers=Headers([*items, (b"authorization", value.encode())]))
    assert check(sent).access_key == ACCESS
    with pytest.raises(S3Error, match="RequestTimeTooSkewed"):
        check(sent, now=DAY + 901)


def test_metadata_that_python_signs_as_text_and_sends_as_latin_1_is_accepted():
    head = head_of("PUT", "/b/k", [("host", "h"), ("x-amz-meta-colour", "grün")])
    signed = sign_request(
        head, access_key=ACCESS, secret=SECRET, region="us-east-1", amz_date="20130524T000000Z", payload=EMPTY_SHA256
    )  # fmt: skip
    for value in ("grün".encode(), "grün".encode("latin-1")):
        items = [(b"host", b"h"), (b"x-amz-meta-colour", value), *signed]
        assert check(replace(head, headers=Headers(items))).access_key == ACCESS
    other = [(b"host", b"h"), (b"x-amz-meta-colour", "grau".encode("latin-1")), *signed]
    with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
        check(replace(head, headers=Headers(other)))


def test_every_region_is_accepted_unless_one_is_named():
    assert check(EXAMPLE, region="").region == "us-east-1"
    with pytest.raises(S3Error) as caught:
        check(EXAMPLE, region="eu-west-1")
    # botocore reads the header where an answer has no body, and signs again for that region.
    assert (b"x-amz-bucket-region", b"eu-west-1") in caught.value.headers
    assert caught.value.fields["Region"] == "eu-west-1"


def test_a_changed_request_is_refused():
    for changed in (
        replace(EXAMPLE, method="PUT"),
        replace(EXAMPLE, path=b"/test.tx"),
        replace(EXAMPLE, query=b"acl"),
    ):
        with pytest.raises(S3Error, match="SignatureDoesNotMatch"):
            check(changed)


def test_an_amz_header_that_is_not_signed_is_refused():
    head = replace(
        EXAMPLE, headers=Headers([*EXAMPLE.headers.items, (b"x-amz-acl", b"public-read")])
    )
    with pytest.raises(S3Error) as caught:
        check(head)
    assert caught.value.code == "AccessDenied"


@pytest.mark.parametrize(
    ("target", "headers", "code"),
    [
        ("/", [("authorization", "AWS4-ECDSA-P256-SHA256 x")], "InvalidRequest"),
        ("/", [("authorization", "Basic x")], "AuthorizationHeaderMalformed"),
        ("/?X-Amz-Signature=1", [], "AuthorizationQueryParametersError"),
        (
            PRESIGNED.format("AKID%2F20130524%2Fr%0D%0A%2Fs3%2Faws4_request", "00"),
            [],
            "AuthorizationQueryParametersError",
        ),
        (
            PRESIGNED.format("AKID%2F20130524%2F%FF%2Fs3%2Faws4_request", "00"),
            [],
            "AuthorizationQueryParametersError",
        ),
        (
            PRESIGNED.format("AKID%2F20130524%2Fr%2Fs3%2Faws4_request", "%C3%A9"),
            [],
            "InvalidAccessKeyId",
        ),
        ("/?X-Amz-Signature=1", [("authorization", "AWS4-HMAC-SHA256 x")], "InvalidArgument"),
    ],
)
def test_other_schemes_and_malformed_signatures_are_refused_clearly(target, headers, code):
    with pytest.raises(S3Error) as caught:
        check(head_of("GET", target, [("host", "h"), *headers]), region="")
    assert caught.value.code == code


@pytest.mark.parametrize(
    ("seconds", "code"),
    [
        ("0", "AccessDenied"),
        ("-5", "AccessDenied"),
        ("604801", "AuthorizationQueryParametersError"),
        ("soon", "AuthorizationQueryParametersError"),
    ],
)
def test_a_url_that_expires_before_it_is_made_has_expired(seconds, code):
    target = PRESIGNED.format("AKID%2F20130524%2Fr%2Fs3%2Faws4_request", "00")
    target = target.replace("Expires=9", f"Expires={seconds}")
    with pytest.raises(S3Error) as caught:
        check(head_of("GET", target, [("host", "h")]))
    assert caught.value.code == code


def test_an_unsigned_request_yields_no_signature():
    assert check(head_of("GET", "/", [("host", "h")])) is None


keys = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=30)


@given(
    keys,
    st.dictionaries(st.sampled_from(["prefix", "marker", "x-id", "delimiter"]), keys),
    st.sampled_from(["GET", "PUT"]),
)
def test_signatures_agree_with_botocore(key, query, method):
    from urllib.parse import quote, urlencode

    url = "http://127.0.0.1:9000/bucket/" + quote(key, safe="/~")
    if query:
        url += "?" + urlencode(query, quote_via=quote)
    request = botocore.awsrequest.AWSRequest(
        method=method, url=url, data=b"", headers={"x-amz-meta-a": " two  words "}
    )
    auth = botocore.auth.S3SigV4Auth(
        botocore.credentials.Credentials(ACCESS, SECRET), "s3", "us-east-1"
    )
    auth.add_auth(request)
    prepared = request.prepare()
    headers = [
        ("host", "127.0.0.1:9000"),
        *((n, v if isinstance(v, str) else v.decode()) for n, v in prepared.headers.items()),
    ]
    target = prepared.url.removeprefix("http://127.0.0.1:9000")
    now = dt.datetime.now(dt.UTC).timestamp()
    assert check(head_of(method, target, headers), now=now).access_key == ACCESS


CUSTOMER = "x-amz-server-side-encryption-customer"


@pytest.mark.parametrize(
    ("in_url", "sent", "is_accepted"),
    [
        ((f"{CUSTOMER}-algorithm",), (f"{CUSTOMER}-key", f"{CUSTOMER}-key-md5"), True),
        ((), (f"{CUSTOMER}-algorithm", f"{CUSTOMER}-key", f"{CUSTOMER}-key-md5"), False),
        ((f"{CUSTOMER}-algorithm",), ("x-amz-acl",), False),
    ],
)
def test_a_url_for_a_customers_key_does_not_hold_the_key(in_url, sent, is_accepted):
    """ "Presigned URLs and SSE-C", S3 User Guide: the algorithm is signed, and the client brings the key."""
    request = botocore.awsrequest.AWSRequest(
        method="GET", url="http://h/bucket/k", headers=dict.fromkeys(in_url, "AES256")
    )
    auth = botocore.auth.S3SigV4QueryAuth(
        botocore.credentials.Credentials(ACCESS, SECRET), "s3", "us-east-1", expires=60
    )
    auth.add_auth(request)
    headers = [("host", "h"), *((name, "AES256") for name in in_url), *((n, "x") for n in sent)]
    head = head_of("GET", request.url.removeprefix("http://h"), headers)
    now = dt.datetime.now(dt.UTC).timestamp()
    if is_accepted:
        assert check(head, now=now).access_key == ACCESS
    else:
        with pytest.raises(S3Error, match="AccessDenied"):
            check(head, now=now)


@given(keys, st.booleans())
def test_the_verifier_accepts_what_the_signer_produces(key, has_query):
    from urllib.parse import quote

    head = head_of(
        "PUT",
        "/b/" + quote(key) + ("?uploads" if has_query else ""),
        [("host", "h:1"), ("x-amz-meta-a", "b")],
    )
    added = sign_request(
        head,
        access_key=ACCESS,
        secret=SECRET,
        region="us-east-1",
        amz_date="20130524T000000Z",
        payload="UNSIGNED-PAYLOAD",
    )
    signed = replace(head, headers=Headers([*head.headers.items, *added]))
    assert check(signed).payload == "UNSIGNED-PAYLOAD"


@given(st.text(max_size=200), st.binary(max_size=100))
def test_any_header_and_query_is_refused_or_parsed(header, query):
    head = RequestHead(
        method="GET",
        path=b"/",
        query=query,
        remote="",
        headers=Headers([(b"authorization", header.encode("utf-8", "replace"))]),
    )
    try:
        check(head)
    except S3Error:
        pass
