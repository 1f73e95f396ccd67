"""Nothing that is computed from the plaintext of an encrypted object is stored in the clear, and clients get it all."""

import base64
import hashlib

import pytest

from s3.errors import S3Error
from s3.ops import complete_upload
from tests.s3.encryption.customer_keys import SENT
from tests.support.s3.checksums import CHECK_VALUES, NINE, complete, upload_parts
from tests.support.s3.client import Client, etag
from tests.support.s3.digests import stored_digests
from tests.support.s3.keys import AES, NAMED, NamedKeys

KINDS = pytest.mark.parametrize("how", [AES, NAMED, SENT], ids=["SSE-S3", "SSE-KMS", "SSE-C"])
ENABLED = {"x-amz-checksum-mode": "ENABLED"}
CRC64, SHA256 = CHECK_VALUES["CRC64NVME"], CHECK_VALUES["SHA256"]


@pytest.fixture
async def client(monkeypatch) -> Client:
    monkeypatch.setattr(complete_upload, "MIN_PART_BYTES", 1)
    client = Client(key_encryption_keys=NamedKeys(), scheme="https")
    await client("PUT", "/bkt")
    return client


def key_of(how):
    return how if how is SENT else {}


@pytest.mark.parametrize("how", [{}, AES, NAMED, SENT], ids=["plain", "SSE-S3", "SSE-KMS", "SSE-C"])
async def test_records_hold_digests_only_of_unencrypted_objects(client, how):
    md5 = hashlib.md5(NINE).digest()
    digests = md5, hashlib.md5(md5).digest(), base64.b64decode(CRC64), base64.b64decode(SHA256)
    await client("PUT", "/bkt/default", body=NINE, headers=how)
    await client("PUT", "/bkt/chosen", body=NINE, headers={**how, "x-amz-checksum-sha256": SHA256})
    source = {name.replace("x-amz-", "x-amz-copy-source-"): v for name, v in key_of(how).items()}
    source["x-amz-copy-source"] = "bkt/chosen"
    await client("PUT", "/bkt/copy", headers=how | source)
    upload = (await client("POST", "/bkt/open", "uploads", headers=how)).text("UploadId")
    await client(
        "PUT", "/bkt/open", f"partNumber=1&uploadId={upload}", headers=key_of(how) | source
    )
    part = {**key_of(how), "x-amz-checksum-sha256": SHA256}
    await client("PUT", "/bkt/open", f"partNumber=2&uploadId={upload}", body=NINE, headers=part)
    await complete(client, *await upload_parts(client, [NINE], how, key_of(how)), key_of(how))
    assert set(stored_digests(client, *digests)) == (set() if how else set(digests))


@pytest.mark.parametrize("how", [{}, AES, NAMED, SENT], ids=["plain", "SSE-S3", "SSE-KMS", "SSE-C"])
async def test_a_completion_can_be_repeated_only_with_the_same_parts(client, how):
    key = key_of(how)
    upload, parts = await upload_parts(client, [NINE, b"other"], how, key)
    done = await complete(client, upload, parts[:1], key)
    for _ in ("while the object exists", "after its deletion"):
        for other in (parts, parts[1:], [parts[0] | {"ETag": "no digest"}]):
            with pytest.raises(S3Error, match="NoSuchUpload"):
                await complete(client, upload, other, key)
        assert (await complete(client, upload, parts[:1], key)).text("ETag") == done.text("ETag")
        await client("DELETE", "/bkt/k")


@KINDS
async def test_clients_get_the_checksums(client, how):
    key = key_of(how)
    put = await client("PUT", "/bkt/k", body=NINE, headers=how)
    head = await client("HEAD", "/bkt/k", headers=key | ENABLED)
    assert (
        put.headers["x-amz-checksum-crc64nvme"] == head.headers["x-amz-checksum-crc64nvme"] == CRC64
    )
    assert (put.headers["etag"] == etag(NINE)) == (how is AES)
    upload, parts = await upload_parts(
        client, [NINE], how | {"x-amz-checksum-algorithm": "SHA256"}, key
    )
    listed = await client("GET", "/bkt/k", f"uploadId={upload}", headers=key)
    assert (listed.text("Part/ChecksumSHA256"), listed.text("Part/ETag")) == (
        SHA256,
        parts[0]["ETag"],
    )
    done, again = [await complete(client, upload, parts, key) for _ in range(2)]
    composite = base64.b64encode(hashlib.sha256(base64.b64decode(SHA256)).digest()).decode() + "-1"
    assert (done.text("ChecksumSHA256"), again.body) == (composite, done.body)
    part = await client("GET", "/bkt/k", "partNumber=1", headers=key | ENABLED)
    assert (part.headers["x-amz-checksum-sha256"], part.headers["etag"]) == (
        SHA256,
        done.text("ETag"),
    )
    wanted = {"x-amz-object-attributes": "Checksum,ObjectParts,ETag"}
    reported = await client("GET", "/bkt/k", "attributes", headers=key | wanted)
    assert reported.text("Checksum/ChecksumSHA256") == composite
    assert reported.text("ObjectParts/Part/ChecksumSHA256") == SHA256
    assert f'"{reported.text("ETag")}"' == done.text("ETag")
    md5_of_md5s = hashlib.md5(hashlib.md5(NINE).digest()).hexdigest()
    assert (done.text("ETag") == f'"{md5_of_md5s}-1"') == (how is AES)


@KINDS
async def test_listings_and_conditions_use_the_etag_of_the_client(client, how):
    tag = (await client("PUT", "/bkt/k", body=NINE, headers=how)).headers["etag"]
    assert (await client("GET", "/bkt")).texts("Contents/ETag") == [tag]
    assert (await client("GET", "/bkt", "versions")).texts("Version/ETag") == [tag]
    unchanged = {**key_of(how), "If-None-Match": tag}
    assert (await client.refused("GET", "/bkt/k", headers=unchanged)).code == "NotModified"
    await client("PUT", "/bkt/source")
    upload, parts = await upload_parts(client, [b"x"])
    for condition in ({"If-None-Match": tag}, {"If-Match": etag(b"other")}):
        for more in ({}, {"x-amz-copy-source": "bkt/source"}):
            assert (await client.refused("PUT", "/bkt/k", headers=condition | more)).status == 412
        with pytest.raises(S3Error, match="condition"):
            await complete(client, upload, parts, condition)
    tag = (await client("PUT", "/bkt/k", body=NINE, headers={**how, "If-Match": tag})).headers[
        "etag"
    ]
    with_tag = {"x-amz-if-match-size": str(len(NINE) + 16)}
    assert (await client.refused("DELETE", "/bkt/k", headers=with_tag)).status == 412
    await client("DELETE", "/bkt/k", headers={"If-Match": tag, "x-amz-if-match-size": "9"})
    assert (await client.refused("GET", "/bkt/k")).code == "NoSuchKey"


async def test_equal_content_under_two_keys_cannot_be_recognised(client):
    await client("PUT", "/other")
    for path in ("/bkt/a", "/bkt/b", "/other/a"):
        await client("PUT", path, body=NINE, headers=AES)
    assert len({state.head.etag for state in client.objects.rows.values()}) == 3


async def test_an_object_whose_key_is_lost_can_be_listed_and_deleted(client):
    await client("PUT", "/bkt/k", body=NINE, headers=AES)
    client.key_encryption_keys.keys = {b"": bytes(32)}
    (opaque,) = (await client("GET", "/bkt")).texts("Contents/ETag")
    assert opaque != etag(NINE)
    assert (await client("DELETE", "/bkt/k", headers={"If-Match": opaque})).status == 204


async def test_only_a_checksum_needs_the_key_of_the_customer_at_completion(client):
    upload, parts = await upload_parts(
        client, [NINE], SENT | {"x-amz-checksum-algorithm": "CRC32"}, SENT
    )
    assert (await client("GET", "/bkt/k", f"uploadId={upload}")).text("Part/ChecksumCRC32") is None
    with pytest.raises(S3Error, match="correct parameters"):
        await complete(client, upload, parts)
    done = await complete(client, *await upload_parts(client, [NINE], SENT, SENT))
    assert done.text("ChecksumCRC64NVME") is None
    assert (await client("GET", "/bkt/k", headers=SENT | ENABLED)).body == NINE
