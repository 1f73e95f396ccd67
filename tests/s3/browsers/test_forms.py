"""Uploads by HTML forms are read in pieces of any size, and must satisfy every condition of their policy."""

import base64
import json

import botocore.session
import pytest
from botocore.config import Config
from hypothesis import given, strategies as st

from s3.browsers.forms import MAX_FIELD_BYTES, Form, boundary_of
from s3.browsers.post_policy import check_policy
from s3.errors import S3Error
from s3.signatures.sigv2 import sign
from tests.support.s3.client import Client
from tests.support.s3.forms import BOUNDARY, Trickle, encode, post
from tests.support.s3.service import ACCESS, NOW, SECRET

ANOTHER = f'--{BOUNDARY}\r\nContent-Disposition: form-data; name="x"\r\n\r\nignored\r\n'.encode()
FAN_OUT = {"x-minio-fanout-list": '{"key": "in/a"}\n{"key": "in/b"}'}
LATER = "2013-06-01T00:00:00Z"


def signed(policy, fields):
    """Returns a form that is signed by hand with Signature Version 2."""
    text = base64.b64encode(json.dumps(policy).encode()).decode()
    return fields | {
        "AWSAccessKeyId": ACCESS, "policy": text, "signature": sign(SECRET, text).decode(),
    }  # fmt: skip


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    return client


@pytest.mark.parametrize("version", ["s3", "s3v4"])
async def test_a_form_that_botocore_signs_is_accepted(client, version):
    maker = botocore.session.get_session().create_client(
        "s3", region_name="us-east-1", aws_access_key_id=ACCESS, aws_secret_access_key=SECRET,
        config=Config(signature_version=version), endpoint_url="http://h",
    )  # fmt: skip
    extra = {"acl": "private", "x-amz-meta-colour": "grün", "Content-Type": "image/png"}
    made = maker.generate_presigned_post(
        "bkt", "in/${filename}", Fields=dict(extra),
        Conditions=[{name: value} for name, value in extra.items()] + [["content-length-range", 1, 100]],
    )  # fmt: skip
    status, reported, text = await post(client, encode(made["fields"]))
    assert (status, text) == (204, "")
    assert reported["location"] == "http://h/bkt/in/photo.jpg"
    got = await client("GET", "/bkt/in/photo.jpg")
    assert (got.body, got.headers["etag"]) == (b"content", reported["etag"])
    assert got.headers["content-type"] == "image/png"
    assert got.headers["x-amz-meta-colour"] == "=?UTF-8?B?Z3LDvG4=?="
    made["fields"]["policy"] = made["fields"]["policy"][:-4] + "AAAA"
    status, _, text = await post(client, encode(made["fields"]))
    assert (status, "SignatureDoesNotMatch" in text) == (403, True)


POLICY = {
    "expiration": LATER,
    "conditions": [
        {"bucket": "bkt"},
        ["starts-with", "$key", "in/"],
        ["content-length-range", 2, 9],
    ],
}


def allowing(*conditions, **changes):
    return POLICY | {"conditions": [*POLICY["conditions"], *conditions]} | changes


IMAGES = allowing(["starts-with", "$Content-Type", "image/"])
CONTENT_MD5 = {"Content-MD5": "mgNkuembtIDdJeHwKEyFVQ=="}  # of b"content"


@pytest.mark.parametrize(
    ("policy", "fields", "file", "answer"),
    [
        (POLICY, {"key": "in/k"}, b"content", "204"),
        (POLICY, {"key": "in/k"}, b"x", "400 EntityTooSmall"),
        (POLICY, {"key": "in/k"}, b"x" * 10, "400 EntityTooLarge"),
        (POLICY, {"key": "out/k"}, b"content", "403 AccessDenied"),
        (POLICY, {"key": "in/" + "k" * 1024}, b"content", "400 KeyTooLongError"),
        (POLICY, {}, b"content", "400 InvalidArgument"),
        (POLICY, {"key": "in/k", "x-amz-meta-a": "b"}, b"content", "403 AccessDenied"),
        (POLICY, {"key": "in/k", "x-ignore-a": "b"}, b"content", "204"),
        (POLICY, {"key": "in/k"}, None, "400 InvalidArgument"),
        (POLICY | {"expiration": "2013-05-01T00:00:00Z"}, {"key": "in/k"}, b"content", "403 AccessDenied"),
        (POLICY | {"conditions": POLICY["conditions"][1:]}, {"key": "in/k"}, b"content", "403 AccessDenied"),
        (allowing({"bucket": "other"}), {"key": "in/k"}, b"content", "403 AccessDenied"),
        (allowing({"TAGGING": "<x/>"}), {"key": "in/k", "tagging": "<x/>"}, b"content", "400 MalformedXML"),
        (allowing(["Starts-With", "$Acl", ""]), {"key": "in/k", "aCL": "nonsense"}, b"content", "400 InvalidArgument"),
        (allowing(["starts-with", "$cache-control", ""]),
         {"key": "in/k", "Cache-Control": "a\nSet-Cookie: b"}, b"content",
         "400 InvalidArgument"),
        (allowing(["eq", "$key"]), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing(["like", "$key", "i"]), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing(["content-length-range", 5, 1]), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing(["content-length-range", 5]), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing(["content-length-range", "0", 1e6]), {"key": "in/k"}, b"content", "204"),
        (allowing(["content-length-range", "0", "3"]), {"key": "in/k"}, b"content", "400 EntityTooLarge"),
        (allowing(["content-length-range", 0, "1 MB"]), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing({}), {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        ({"conditions": []}, {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        ({"expiration": LATER}, {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        ({"expiration": "soon", "conditions": []}, {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (POLICY | {"expiration": "2013-06-01 00:00:00+00:00"}, {"key": "in/k"}, b"content",
         "400 InvalidPolicyDocument"),
        (POLICY | {"expiration": "2013-06-01"}, {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (POLICY | {"expiration": "2013-13-01T00:00:00Z"}, {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (POLICY | {"expiration": "2013-06-01T00:00:00.000Z"}, {"key": "in/k"}, b"content", "204"),
        (IMAGES, {"key": "in/k", "Content-Type": "image/png, image/gif"}, b"content", "204"),
        (IMAGES, {"key": "in/k", "Content-Type": "image/png,text/html"}, b"content", "403 AccessDenied"),
        (allowing(CONTENT_MD5), {"key": "in/k", **CONTENT_MD5}, b"content", "204"),
        (allowing(CONTENT_MD5), {"key": "in/k", **CONTENT_MD5}, b"contend", "400 BadDigest"),
        ([], {"key": "in/k"}, b"content", "400 InvalidPolicyDocument"),
        (allowing(FAN_OUT), {"key": "in/k", **FAN_OUT}, b"content", "501 NotImplemented"),
    ],
)  # fmt: skip
async def test_every_condition_is_enforced_and_a_refused_form_stores_nothing(
    client, policy, fields, file, answer
):
    status, _, text = await post(client, encode(signed(policy, fields), file))
    code = text.partition("<Code>")[2].partition("</Code>")[0]
    assert f"{status} {code}".strip() == answer
    assert (await client("GET", "/bkt")).texts("Contents/Key") == (
        ["in/k"] if status == 204 else []
    )


async def test_a_form_without_a_signature_is_refused(client):
    unsigned = {"key": "in/k"}
    unknown = signed(POLICY, unsigned) | {"AWSAccessKeyId": "AKOTHER"}
    assert (await post(client, encode(unsigned)))[0] == 403
    for fields, status in (
        (unknown, 403),
        (unsigned | {"signature": "x"}, 400),
        (unsigned | {"AWSAccessKeyId": ACCESS}, 400),
    ):
        assert (await post(None, encode(fields)))[0] == status
    status, _, text = await post(None, b"a=b", content_type="application/x-www-form-urlencoded")
    assert (status, "PreconditionFailed" in text) == (412, True)


async def test_a_browser_is_redirected_after_the_upload(client):
    policy = allowing(
        ["starts-with", "$success_action_redirect", ""],
        ["starts-with", "$success_action_status", ""],
    )
    fields = {"key": "in/a b", "success_action_redirect": "https://shop.example/done?order=7"}
    status, reported, _ = await post(client, encode(signed(policy, fields)))
    assert status == 303
    etag = reported["etag"].replace('"', "%22")
    assert (
        reported["location"]
        == f"https://shop.example/done?order=7&bucket=bkt&key=in%2Fa%20b&etag={etag}"
    )
    for target in ("javascript:alert(1)", "https://a\r\nSet-Cookie: b", ""):
        fields["success_action_redirect"] = target
        assert (await post(client, encode(signed(policy, fields))))[0] == 204
    for wish, status in (("200", 200), ("201", 201), ("404", 204)):
        fields["success_action_status"] = wish
        answered, _, text = await post(client, encode(signed(policy, fields)))
        assert answered == status
        assert ("<Key>in/a b</Key>" in text) == (status == 201)
        assert "xmlns" not in text


@pytest.mark.parametrize("page", ["http://[::1", "javascript:alert(1)", "http://next\x01"])
async def test_an_invalid_redirect_is_not_followed(client, page):
    policy = allowing(["starts-with", "$success_action_redirect", ""])
    form = signed(policy, {"key": "in/a", "success_action_redirect": page})
    status, reported, _ = await post(client, encode(form))
    assert (status, reported["location"]) == (204, "http://h/bkt/in/a")


async def test_a_short_form_cannot_allocate_much_memory(client):
    fields = {"key": "in/a", "x-ignore-a": "${filename}" * 3000}
    status, _, text = await post(client, encode(signed(POLICY, fields), filename="x" * 30_000))
    assert (status, "MaxPostPreDataLengthExceeded" in text) == (400, True)


async def test_tags_of_a_form(client):
    tags = "<Tagging><TagSet><Tag><Key>a b</Key><Value>1+2=3</Value></Tag></TagSet></Tagging>"
    fields = signed(allowing(["starts-with", "$tagging", ""]), {"key": "in/k", "tagging": tags})
    assert (await post(client, encode(fields)))[0] == 204
    got = await client("GET", "/bkt/in/k", "tagging")
    assert (got.text("TagSet/Tag/Key"), got.text("TagSet/Tag/Value")) == ("a b", "1+2=3")


@given(
    st.lists(
        st.sampled_from([b"\r\n--", BOUNDARY.encode(), b"\r", b"\n", b"-", b"x" * 50]), max_size=12
    ),
    st.integers(1, 200),
)
def test_the_file_is_extracted_unchanged(pieces, size):
    file = b"".join(pieces)
    if f"\r\n--{BOUNDARY}".encode() in file:
        return

    async def main():
        body = encode({"a": "1", "B": ""}, file, filename="C:\\x\\ü.txt", after=ANOTHER)
        form = Form(Trickle(body, size), BOUNDARY.encode())
        assert await form.read_fields() == {"a": "1", "b": ""}
        assert form.filename == "ü.txt"
        found, buffer = b"", memoryview(bytearray(37))
        while count := await form.readinto(buffer):
            found += buffer[:count]
        assert found == file

    _run(main)


def _run(main):
    """Runs a coroutine that never waits."""
    try:
        main().send(None)
    except StopIteration:
        return
    raise AssertionError("it waits")


@pytest.mark.parametrize(
    "body",
    [
        b"",
        encode({"a": "b" * (MAX_FIELD_BYTES + (1 << 20))}),
        encode({f"a{number}": "b" * 1000 for number in range(MAX_FIELD_BYTES // 1000)}),
        encode({"a": "b"})[:100],
        f"--{BOUNDARY}\r\nContent-Type: a/b\r\n\r\nx\r\n--{BOUNDARY}--\r\n".encode(),
    ],
)
async def test_malformed_forms_are_refused(body):
    with pytest.raises(S3Error) as caught:
        await Form(Trickle(body), BOUNDARY.encode()).read_fields()
    assert caught.value.status == 400


async def test_a_file_that_is_cut_off_is_refused(client):
    body = encode(signed(POLICY, {"key": "in/k"}))
    status, _, text = await post(client, body[: body.index(b"content") + 5])
    assert (status, "IncompleteBody" in text) == (400, True)


@pytest.mark.parametrize(
    ("text", "boundary"),
    [
        ("multipart/form-data; boundary=a-b", b"a-b"),
        ('Multipart/Form-Data;charset=utf-8; boundary="a b"', b"a b"),
        ("multipart/form-data", None),
        ("text/plain; boundary=a", None),
        ("", None),
    ],
)
def test_boundaries(text, boundary):
    assert boundary_of(text) == boundary


@given(st.binary(max_size=60) | st.text(max_size=60).map(str.encode))
def test_no_policy_crashes_the_parser(document):
    with pytest.raises(S3Error):
        check_policy(base64.b64encode(document).decode(), {"key": "k"}, NOW)
