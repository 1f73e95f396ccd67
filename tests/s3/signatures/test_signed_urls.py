"""A signed request permits what was signed and nothing else, however its holder spells it."""

import hashlib
import hmac
import re

import pytest
from msgspec.structs import replace

from s3.errors import MAX_ECHO_CHARACTERS, S3Error
from s3.http.guard import parse_head
from s3.protocol.messages import Headers
from s3.signatures import sigv4
from s3.signatures.presigned import with_descriptions_of_query
from tests.support.fuzz.heads import (
    verify_version_2,
    verify_version_4,
    version_2_seeds,
    version_4_seeds,
)
from tests.support.s3.client import Raw
from tests.support.s3.service import Untouchable, gateway
from tests.support.s3.signature_examples import ACCESS, SECRET, check, head_of

VERSIONS = [(verify_version_4, version_4_seeds), (verify_version_2, version_2_seeds)]


def respellings(head):
    """Yields heads that differ in one way. The fuzz target fails if one is authenticated and means something else."""
    line, _, headers = head.partition(b"\r\n")
    method, target, version = line.split()
    path, _, query = target.partition(b"?")
    items = query.split(b"&")
    queries = [items[::-1], [*items, b"retention"], [*items, b"x-amz-acl=public-read"]]
    for at, item in enumerate(filter(None, items)):
        before, after = items[:at], items[at + 1 :]
        queries.append([*before, b"%%%02X" % item[0] + item[1:], *after])
        queries.append([*before, item.partition(b"=")[0] + b"=0", item, *after])
        if after:  # the next parameter becomes a part of this one's value
            queries.append([*before, item + b"%26" + after[0].replace(b"=", b"%3D"), *after[1:]])
    for changed in queries:
        yield b"%b %b?%b %b\r\n%b" % (method, path, b"&".join(changed), version, headers)
    yield head.replace(b": red,green", b": red\r\nx-amz-meta-colours: green")
    yield head + b"\r\nx-amz-acl: public-read"


@pytest.mark.parametrize(("verify", "seeds"), VERSIONS)
def test_no_spelling_changes_what_a_signature_permits(verify, seeds):
    presigned = [seed for seed in seeds() if b"Signature=" in seed.partition(b"\r\n")[0]]
    assert {verify(head) for seed in presigned for head in respellings(seed)} == {True, False}


@pytest.mark.parametrize(("verify", "seeds"), VERSIONS)
def test_cloudfront_may_add_its_header(verify, seeds):
    assert all(verify(seed + b"\r\nX-Amz-Cf-Id: abc==") for seed in seeds())


@pytest.mark.parametrize(
    ("signature", "expected"), [([("X-Amz-Signature", "0")], "image/png"), ([], "text/html")]
)
def test_no_header_overrides_the_type_that_a_url_has_signed(signature, expected):
    sent = Headers([(b"content-type", b"text/html")])
    described = with_descriptions_of_query(sent, [("Content-Type", "image/png"), *signature])
    assert described.get(b"content-type") == expected


def signed_head(target, names, signed_query, signed_headers):
    """Makes a head whose signature is computed by hand, over the given parts of the canonical request."""
    date, scope = "20130524T000000Z", "20130524/us-east-1/s3/aws4_request"
    lines = f"{signed_headers}host:h\nx-amz-date:{date}\n"
    canonical = f"GET\n/b\n{signed_query}\n{lines}\n{names}\nUNSIGNED-PAYLOAD"
    to_sign = "\n".join(
        (sigv4.ALGORITHM, date, scope, hashlib.sha256(canonical.encode()).hexdigest())
    )
    key = sigv4.signing_key(SECRET, date[:8], "us-east-1")
    signature = hmac.digest(key, to_sign.encode(), "sha256").hex()
    authorization = (
        f"{sigv4.ALGORITHM} Credential={ACCESS}/{scope},SignedHeaders={names},Signature={signature}"
    )
    sent = {
        "host": "h",
        "x-amz-date": date,
        "x-amz-content-sha256": "UNSIGNED-PAYLOAD",
        "authorization": authorization,
    }
    return head_of("GET", target, sent.items())


@pytest.mark.parametrize("signed_query", ["a=&events=x&events=y", "a=&events=y&events=x"])
def test_repeated_parameters_verify_sorted_or_in_the_order_of_the_client(signed_query):
    assert check(signed_head("/b?events=y&a&events=x", "host;x-amz-date", signed_query, ""))


def test_a_proxy_may_remove_a_signed_expect():
    assert check(signed_head("/b", "expect;host;x-amz-date", "", "expect:100-continue\n"))


def with_headers(head, **changed):
    headers = head.headers
    for name, value in changed.items():
        headers = headers.replacing(name.replace("_", "-").encode(), value.encode())
    return replace(head, headers=headers)


def explain_refusal(head):
    with pytest.raises(S3Error, match="SignatureDoesNotMatch") as raised:
        check(head)
    return raised.value.reason


def test_a_proxy_may_remove_a_signed_length_only_if_there_is_no_body():
    head = signed_head("/b", "content-length;host;x-amz-date", "", "content-length:0\n")
    assert check(head)
    assert explain_refusal(with_headers(head, content_length="5")) == ""
    assert "content-length is missing" in explain_refusal(
        with_headers(head, transfer_encoding="chunked")
    )
    assert (
        explain_refusal(
            signed_head("/b", "content-length;host;x-amz-date", "", "content-length:5\n")
        )
        == ""
    )


def test_a_proxy_may_replace_a_signed_accept_encoding():
    head = signed_head("/b", "accept-encoding;host;x-amz-date", "", "accept-encoding:identity\n")
    assert check(with_headers(head, accept_encoding="gzip, br"))


def test_the_log_learns_which_header_a_proxy_has_probably_changed():
    head = signed_head("/b", "cache-control;host;x-amz-date", "", "cache-control:no-store\n")
    assert "cache-control is missing" in explain_refusal(head)
    moved = with_headers(head, cache_control="no-store", host="backend:9000")
    assert explain_refusal(moved) == ""
    assert "host (now backend:9000)" in explain_refusal(with_headers(moved, via="1.1 proxy"))
    assert "host (now backend:9000)" in explain_refusal(replace(moved, http_version="1.0"))


async def answer_to(raw):
    return await gateway(Untouchable(), []).handle(parse_head(raw + b"\r\n\r\n", "")[0], Raw(b""))


@pytest.mark.parametrize("number", [0, 4])
async def test_a_header_may_be_signed_only_once(number):
    answer = await answer_to(
        version_4_seeds()[number].replace(b"Headers=host", b"Headers=host;host")
    )
    assert answer.status == 400
    assert b"more than once" in answer.body


async def test_an_error_repeats_only_the_beginning_of_a_long_request():
    raw = (
        version_4_seeds()[0].replace(b"Headers=host", b"Headers=a;host") + b"\r\na: " + b"x" * 15000
    )
    answer = await answer_to(raw)
    assert b"SignatureDoesNotMatch" in answer.body
    assert max(map(len, re.findall(rb">([^<]*)<", answer.body))) < 1.1 * MAX_ECHO_CHARACTERS
