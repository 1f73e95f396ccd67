"""An object that is encrypted with a client's key (SSE-C) behaves normally with that key, and is unreadable without."""

import pytest

from s3.encryption.segments import SEGMENT, TAG
from tests.s3.encryption.customer_keys import OTHER, SENT, sent
from tests.support.objects.local_store import noise
from tests.support.s3.client import Client, etag
from tests.support.s3.keys import BIG, Keys, stored

MIB5 = 5 << 20


@pytest.fixture
async def client() -> Client:
    client = Client(key_encryption_keys=Keys(), scheme="https")
    await client("PUT", "/bkt")
    return client


async def test_an_object_can_be_read_only_with_its_key(client):
    put = await client("PUT", "/bkt/k", body=BIG, headers=SENT)
    assert len(stored(client)) == len(BIG) + 4 * TAG
    span = {"Range": f"bytes=9-{SEGMENT + 8}"}
    got = await client("GET", "/bkt/k", headers={**SENT, **span})
    assert got.body == BIG[9 : SEGMENT + 9]
    for answer in (put, got, await client("HEAD", "/bkt/k", headers=SENT)):
        assert answer.headers["x-amz-server-side-encryption-customer-algorithm"] == "AES256"
        assert (
            answer.headers["x-amz-server-side-encryption-customer-key-md5"]
            == (SENT["x-amz-server-side-encryption-customer-key-MD5"])
        )
        assert "x-amz-server-side-encryption" not in answer.headers
    for method in ("GET", "HEAD"):
        assert (await client.refused(method, "/bkt/k")).code == "InvalidRequest"
        assert (await client.refused(method, "/bkt/k", headers=OTHER)).code == "AccessDenied"
    assert (await client("GET", "/bkt")).texts("Contents/Size") == [str(len(BIG))]
    # reveals nothing about the content
    assert (await client("GET", "/bkt/k", "tagging")).status == 200
    await client("PUT", "/bkt/plain", body=b"x")
    assert (await client.refused("GET", "/bkt/plain", headers=SENT)).code == "InvalidRequest"


async def test_every_part_needs_the_key(client):
    upload = (await client("POST", "/bkt/k", "uploads", headers=SENT)).text("UploadId")
    plain = (await client("POST", "/bkt/k", "uploads")).text("UploadId")
    bodies, listed = [noise(MIB5), b"tail"], ""
    for number, body in enumerate(bodies, 1):
        query = f"partNumber={number}&uploadId={upload}"
        assert (await client.refused("PUT", "/bkt/k", query, body=body)).code == "InvalidRequest"
        error = await client.refused("PUT", "/bkt/k", query, body=body, headers=OTHER)
        assert error.code == "InvalidRequest"
        error = await client.refused(
            "PUT", "/bkt/k", f"partNumber=1&uploadId={plain}", body=body, headers=SENT
        )
        assert error.code == "InvalidRequest"
        tag = (await client("PUT", "/bkt/k", query, body=body, headers=SENT)).headers["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
    xml = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    await client("POST", "/bkt/k", f"uploadId={upload}", body=xml)
    assert (await client("GET", "/bkt/k", headers=SENT)).body == b"".join(bodies)
    assert (await client.refused("GET", "/bkt/k")).code == "InvalidRequest"


async def test_copies_take_separate_keys_for_source_and_destination(client):
    await client("PUT", "/bkt/k", body=BIG, headers=SENT)
    copy, opened = {"x-amz-copy-source": "bkt/k"}, sent(source="copy-source-")
    assert (await client.refused("PUT", "/bkt/c", headers=copy)).code == "InvalidRequest"
    await client("PUT", "/bkt/c", headers={**copy, **opened})
    assert (await client("GET", "/bkt/c")).body == stored(client, "c") == BIG
    await client("PUT", "/bkt/k", headers={**copy, **opened, **OTHER})  # a new key in place
    assert (await client("GET", "/bkt/k", headers=OTHER)).body == BIG
    upload = (await client("POST", "/bkt/p", "uploads", headers=SENT)).text("UploadId")
    headers = {**copy, **sent(b"o" * 32, source="copy-source-"), **SENT}
    part = await client("PUT", "/bkt/p", f"partNumber=1&uploadId={upload}", headers=headers)
    assert part.text("ETag") != etag(BIG)
    assert len(part.text("ETag")) == len(etag(BIG))


@pytest.mark.parametrize(
    ("headers", "code"),
    [
        (sent(algorithm="AES128"), "InvalidEncryptionAlgorithmError"),
        (sent(algorithm=""), "InvalidEncryptionAlgorithmError"),
        (sent(b"short"), "InvalidArgument"),
        (sent(key=b"k" * 32, key_MD5="AAAAAAAAAAAAAAAAAAAAAA=="), "InvalidArgument"),
        (sent(key_MD5=""), "InvalidArgument"),
        ({**SENT, "x-amz-server-side-encryption": "AES256"}, "InvalidArgument"),
        ({"x-amz-server-side-encryption": "customer"}, "NotImplemented"),
    ],
)
async def test_invalid_keys_are_refused(client, headers, code):
    assert (await client.refused("PUT", "/bkt/k", body=b"x", headers=headers)).code == code
    assert (await client("GET", "/bkt")).texts("Contents/Key") == []


async def test_keys_are_refused_without_tls():
    client = Client(key_encryption_keys=Keys())
    await client("PUT", "/bkt")
    error = await client.refused("PUT", "/bkt/k", body=b"x", headers=SENT)
    assert (error.code, "secure connection" in str(error)) == ("InvalidRequest", True)
