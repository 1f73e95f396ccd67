"""Tags of objects and buckets can be set and copied, have limits, and do not change the object itself."""

import json

import pytest

from s3.objects.tags import parse_tagging_header
from s3.policies.language import grants_of
from tests.support.s3.client import Client, etag
from tests.support.s3.versioning import configuration

BOTH = {"x-amz-tagging": "colour=red%20wine&empty"}


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    return client


def document(*tags: tuple[str, str]) -> bytes:
    rows = "".join(f"<Tag><Key>{key}</Key><Value>{value}</Value></Tag>" for key, value in tags)
    return f"<Tagging><TagSet>{rows}</TagSet></Tagging>".encode()


async def tags_of(client: Client, path: str = "/bkt/k", query: str = "tagging") -> dict[str, str]:
    got = await client("GET", path, query)
    return dict(zip(got.texts("TagSet/Tag/Key"), got.texts("TagSet/Tag/Value"), strict=True))


async def test_an_object_keeps_its_bytes_and_times_when_its_tags_change(client: Client) -> None:
    await client("PUT", "/bkt/k", body=b"x", headers={"x-amz-meta-a": "b"})
    assert await tags_of(client) == {}
    before = await client("GET", "/bkt/k")
    assert "x-amz-tagging-count" not in before.headers
    await client("PUT", "/bkt/k", "tagging", body=document(("a", "1"), ("b", "")))
    assert await tags_of(client) == {"a": "1", "b": ""}
    after = await client("GET", "/bkt/k")
    assert after.body == b"x"
    assert after.headers == {**before.headers, "x-amz-tagging-count": "2"}
    assert (await client("DELETE", "/bkt/k", "tagging")).status == 204
    assert await tags_of(client) == {}
    await client("PUT", "/bkt/k", "tagging", body=document(("a", "1")))
    await client("PUT", "/bkt/k", body=b"y")
    assert await tags_of(client) == {}


async def test_tags_come_in_headers_with_uploads_and_with_copies(client: Client) -> None:
    wanted = {"colour": "red wine", "empty": ""}
    await client("PUT", "/bkt/k", body=b"x", headers=BOTH)
    assert await tags_of(client) == wanted
    source = {"x-amz-copy-source": "bkt/k"}
    await client("PUT", "/bkt/copy", headers=source | {"x-amz-tagging": "ignored=1"})
    assert await tags_of(client, "/bkt/copy") == wanted
    replaced = source | {"x-amz-tagging": "new=1", "x-amz-tagging-directive": "REPLACE"}
    await client("PUT", "/bkt/copy", headers=replaced)
    assert await tags_of(client, "/bkt/copy") == {"new": "1"}
    replaced = source | {"x-amz-metadata-directive": "REPLACE"}
    await client("PUT", "/bkt/copy", headers=replaced)
    assert await tags_of(client, "/bkt/copy") == wanted
    error = await client.refused(
        "PUT", "/bkt/copy", headers=source | {"x-amz-tagging-directive": "MERGE"}
    )
    assert error.code == "InvalidArgument"
    upload = (await client("POST", "/bkt/big", "uploads", headers=BOTH)).text("UploadId")
    await client("PUT", "/bkt/big", f"partNumber=1&uploadId={upload}", body=b"a")
    listed = f"<Part><PartNumber>1</PartNumber><ETag>{etag(b'a')}</ETag></Part>"
    body = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    await client("POST", "/bkt/big", f"uploadId={upload}", body=body)
    assert await tags_of(client, "/bkt/big") == wanted


async def test_each_version_has_its_own_tags(client: Client) -> None:
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    old = (await client("PUT", "/bkt/k", body=b"1", headers=BOTH)).headers["x-amz-version-id"]
    new = (await client("PUT", "/bkt/k", body=b"2")).headers["x-amz-version-id"]
    query = f"tagging&versionId={old}"
    done = await client("PUT", "/bkt/k", query, body=document(("a", "1")))
    assert done.headers["x-amz-version-id"] == old
    assert await tags_of(client, query=query) == {"a": "1"}
    assert await tags_of(client, query=f"tagging&versionId={new}") == {}
    marker = (await client("DELETE", "/bkt/k")).headers["x-amz-version-id"]
    error = await client.refused("PUT", "/bkt/k", "tagging", body=document(("a", "1")))
    assert error.code == "NoSuchKey"
    error = await client.refused("GET", "/bkt/k", f"tagging&versionId={marker}")
    assert error.code == "MethodNotAllowed"


async def test_tags_of_a_bucket(client: Client) -> None:
    assert (await client.refused("GET", "/bkt", "tagging")).code == "NoSuchTagSet"
    many = [(f"k{number}", "v") for number in range(50)]
    assert (await client("PUT", "/bkt", "tagging", body=document(*many))).status == 204
    assert await tags_of(client, "/bkt") == dict(many)
    error = await client.refused("PUT", "/bkt", "tagging", body=document(*many, ("k", "v")))
    assert error.code == "InvalidTag"
    assert (await client("DELETE", "/bkt", "tagging")).status == 204
    assert (await client.refused("GET", "/bkt", "tagging")).code == "NoSuchTagSet"


@pytest.mark.parametrize(
    ("body", "code"),
    [
        (document(("a", "1"), ("a", "2")), "InvalidTag"),
        (document(("", "1")), "InvalidTag"),
        (document(("k" * 129, "1")), "InvalidTag"),
        (document(("a", "v" * 257)), "InvalidTag"),
        (document(("aws:mine", "1")), "InvalidTag"),
        (document(("a", "what?")), "InvalidTag"),
        (document(*((f"k{number}", "v") for number in range(11))), "InvalidTag"),
        (b"<Tagging/>", "MalformedXML"),
        (b"<Tagging><TagSet><Tag><Key>a</Key></Tag></TagSet></Tagging>", "MalformedXML"),
        (b"", "MalformedXML"),
    ],
)
async def test_tags_that_are_refused_change_nothing(client: Client, body: bytes, code: str) -> None:
    await client("PUT", "/bkt/k", body=b"x", headers=BOTH)
    assert (await client.refused("PUT", "/bkt/k", "tagging", body=body)).code == code
    assert len(await tags_of(client)) == 2


async def test_a_user_who_may_not_read_tags_cannot_copy_them(client: Client) -> None:
    await client("PUT", "/bkt/k", body=b"x", headers=BOTH)
    actions = ["s3:GetObject", "s3:PutObject", "s3:PutObjectTagging"]
    statement = {"Effect": "Allow", "Resource": "*", "Action": actions}
    client.grants = grants_of((json.dumps({"Version": "2012-10-17", "Statement": statement}),))
    source = {"x-amz-copy-source": "bkt/k"}
    assert (await client.refused("PUT", "/bkt/copy", headers=source)).code == "AccessDenied"
    await client("PUT", "/bkt/copy", headers=source | {"x-amz-tagging-directive": "REPLACE"})


def test_tags_may_have_letters_of_any_language() -> None:
    assert parse_tagging_header("Gr%C3%BC%C3%9Fe=%E4%BD%A0+%E5%A5%BD") == {"Grüße": "你 好"}


async def test_tags_come_back_sorted_by_key(client):
    await client("PUT", "/bkt/k", headers={"x-amz-tagging": "foo=1&bar=2"})
    await client("PUT", "/bkt", "tagging", body=document(("foo", "1"), ("bar", "2")))
    for path in ("/bkt/k", "/bkt"):
        assert list(await tags_of(client, path)) == ["bar", "foo"]
