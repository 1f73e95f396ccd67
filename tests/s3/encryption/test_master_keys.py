"""Clients and buckets choose named keys of the cluster, as they choose those of a KMS."""

import base64

import pytest
from msgspec.structs import replace

from s3.objects.metadata import decode, encode
from tests.support.objects.local_store import noise
from tests.support.s3.client import Client, etag
from tests.support.s3.keys import KEY_ID, KMS, MIB5, NAMED, NamedKeys, stored

CONTEXT = "x-amz-server-side-encryption-context"


@pytest.fixture
async def client() -> Client:
    client = Client(key_encryption_keys=NamedKeys())
    await client("PUT", "/bkt")
    return client


@pytest.mark.parametrize(
    ("key_id", "reported"),
    [
        ("shop", "shop"),
        ("alias/shop", "shop"),
        ("arn:aws:kms:eu-west-1:123456789012:key/shop", "shop"),
        (None, "aws/s3"),
        ("alias/aws/s3", "aws/s3"),
    ],
)
async def test_an_object_reports_its_key_and_hides_its_md5(client, key_id, reported):
    body = noise(200_000)
    headers = KMS | ({KEY_ID: key_id} if key_id else {})
    put = await client("PUT", "/bkt/k", body=body, headers=headers)
    got = await client("GET", "/bkt/k")
    assert got.body == body
    for answer in (put, got, await client("HEAD", "/bkt/k")):
        assert answer.headers["x-amz-server-side-encryption"] == "aws:kms"
        assert answer.headers[KEY_ID] == reported
        assert answer.headers["etag"] == put.headers["etag"] != etag(body)
    assert len(put.headers["etag"]) == len(etag(body))
    assert body[:100] not in stored(client)


async def test_keys_that_cannot_be_used_are_named(client):
    for key_id, code in (("other", "KMS.NotFoundException"), ("old", "KMS.DisabledException")):
        error = await client.refused("PUT", "/bkt/k", body=b"x", headers={**KMS, KEY_ID: key_id})
        assert (error.code, error.status) == (code, 400)
    await client("PUT", "/bkt/k", body=b"x", headers=NAMED)
    client.key_encryption_keys.names["shop"] = False
    assert (await client.refused("GET", "/bkt/k")).code == "KMS.DisabledException"
    assert (await client("HEAD", "/bkt/k")).status == 200


def context(text):
    return {CONTEXT: base64.b64encode(text).decode()}


async def test_the_encryption_context_is_bound_to_the_object(client):
    await client("PUT", "/bkt/k", body=b"secret", headers=NAMED | context(b'{"b": "2", "a": "1"}'))
    assert (await client("GET", "/bkt/k")).body == b"secret"
    ((row, state),) = client.objects.rows.items()
    meta = decode(state.head.attributes)
    assert meta.encryption.context == b'{"a":"1","b":"2"}'
    for change in (
        {"context": b'{"a":"1"}'},
        {"master": "aws/s3", "key_encryption_key": b"aws/s3"},
    ):
        await client.key_encryption_keys.current("aws/s3")
        other = replace(meta, encryption=replace(meta.encryption, **change))
        version = replace(state.head, attributes=encode(other))
        client.objects.rows[row] = replace(state, versions=(version,))
        assert (await client.refused("GET", "/bkt/k")).code == "InternalError"
    for bad in ({CONTEXT: "no base64"}, context(b"[1]"), context(b'{"a": 1}'), context(b"{")):
        error = await client.refused("PUT", "/bkt/k", headers=NAMED | bad)
        assert error.code == "InvalidArgument"
    for alone in ({KEY_ID: "shop"}, context(b"{}")):
        assert (await client.refused("PUT", "/bkt/k", headers=alone)).code == "InvalidArgument"


async def test_parts_and_copies_follow_their_own_headers(client):
    made = await client("POST", "/bkt/k", "uploads", headers=NAMED)
    assert made.headers[KEY_ID] == "shop"
    upload, listed, bodies = made.text("UploadId"), "", (noise(MIB5), b"tail")
    for number, body in enumerate(bodies, 1):
        query = f"partNumber={number}&uploadId={upload}"
        part = await client("PUT", "/bkt/k", query, body=body)
        tag = part.headers["etag"]
        assert tag != etag(body)
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
    xml = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    done = await client("POST", "/bkt/k", f"uploadId={upload}", body=xml)
    assert done.headers[KEY_ID] == "shop"
    assert (await client("GET", "/bkt/k")).body == b"".join(bodies)
    copy = await client("PUT", "/bkt/plain", headers={"x-amz-copy-source": "bkt/k"})
    assert KEY_ID not in copy.headers
    again = await client("PUT", "/bkt/again", headers={"x-amz-copy-source": "bkt/plain", **NAMED})
    assert again.headers[KEY_ID] == "shop"
    assert (await client("GET", "/bkt/again")).body == b"".join(bodies)


def configuration(algorithm, key_id=""):
    key = f"<KMSMasterKeyID>{key_id}</KMSMasterKeyID>" if key_id else ""
    return (
        "<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault>"
        f"<SSEAlgorithm>{algorithm}</SSEAlgorithm>{key}</ApplyServerSideEncryptionByDefault>"
        "<BucketKeyEnabled>true</BucketKeyEnabled></Rule></ServerSideEncryptionConfiguration>"
    ).encode()


async def test_a_bucket_names_the_key_of_its_objects(client):
    await client("PUT", "/bkt", "encryption", body=configuration("aws:kms", "alias/shop"))
    shown = await client("GET", "/bkt", "encryption")
    assert shown.text("Rule/ApplyServerSideEncryptionByDefault/KMSMasterKeyID") == "alias/shop"
    assert (await client("PUT", "/bkt/k", body=b"x")).headers[KEY_ID] == "shop"
    own = {"x-amz-server-side-encryption": "AES256"}
    assert KEY_ID not in (await client("PUT", "/bkt/k", body=b"x", headers=own)).headers
    error = await client.refused("PUT", "/bkt", "encryption", body=configuration("AES256", "shop"))
    assert error.code == "InvalidArgument"
    await client("DELETE", "/bkt", "encryption")
    assert KEY_ID not in (await client("PUT", "/bkt/k", body=b"x")).headers
