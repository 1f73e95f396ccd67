"""Encryption is transparent to clients, and leaves no plaintext on the drives."""

import tracemalloc

import pytest
from hypothesis import given, strategies as st

from cluster.base.errors import CorruptError
from s3.encryption.segments import (
    SEGMENT,
    TAG,
    DamagedError,
    Region,
    decrypt,
    encrypt,
    find_segments,
    stored_size,
    unwrap,
    wrap,
)
from tests.support.objects.local_store import noise
from tests.support.s3.client import Client, etag
from tests.support.s3.keys import AES, BIG, KEY, MIB5, Keys, stored
from tests.support.s3.multipart import begin, crc32, listing, part


@pytest.fixture
async def client() -> Client:
    client = Client(key_encryption_keys=Keys())
    await client("PUT", "/bkt")
    return client


@pytest.mark.parametrize("size", [0, 1, SEGMENT - 1, SEGMENT, SEGMENT + 1, 5 * SEGMENT + 7])
async def test_an_encrypted_object_is_read_like_any_other(client, size):
    body = noise(size)
    put = await client("PUT", "/bkt/k", body=body, headers=AES)
    assert put.headers["x-amz-server-side-encryption"] == "AES256"
    assert put.headers["etag"] == etag(body)
    got = await client("GET", "/bkt/k")
    assert (got.body, got.headers["x-amz-server-side-encryption"]) == (body, "AES256")
    assert (await client("HEAD", "/bkt/k")).length == size
    assert (await client("GET", "/bkt")).texts("Contents/Size") == [str(size)]
    assert (await client("GET", "/bkt", "versions")).texts("Version/Size") == [str(size)]
    if size > 20:
        assert len(stored(client)) == stored_size(size)
        assert body[5:20] not in stored(client)
        span = {"Range": f"bytes={size // 2}-{size - 2}"}
        assert (await client("GET", "/bkt/k", headers=span)).body == body[size // 2 : size - 1]
    error = await client.refused(
        "PUT", "/bkt/k", body=b"x", headers={**AES, "content-md5": "AAAAAAAAAAAAAAAAAAAAAA=="}
    )
    assert error.code == "BadDigest"


async def test_each_part_is_encrypted_separately(client):
    made = await client(
        "POST",
        "/bkt/k",
        "uploads",
        headers={**AES, "x-amz-checksum-algorithm": "CRC32", "x-amz-checksum-type": "FULL_OBJECT"},
    )
    upload, bodies, listed = (
        made.text("UploadId"),
        [noise(MIB5 + 9), noise(MIB5, seed=2), b"tail"],
        "",
    )
    assert made.headers["x-amz-server-side-encryption"] == "AES256"
    for number, body in enumerate(bodies, 1):
        for again in (b"another first try", body):
            query = f"partNumber={number}&uploadId={upload}"
            tag = (await client("PUT", "/bkt/k", query, body=again)).headers["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
    sizes = (await client("GET", "/bkt/k", f"uploadId={upload}")).texts("Part/Size")
    assert sizes == [str(len(body)) for body in bodies]
    xml, whole = (
        f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode(),
        b"".join(bodies),
    )
    size = {"x-amz-mp-object-size": str(len(whole))}
    done = await client("POST", "/bkt/k", f"uploadId={upload}", body=xml, headers=size)
    assert done.text("ChecksumCRC32") == crc32(whole)
    assert (await client("GET", "/bkt/k")).body == whole
    assert (await client("GET", "/bkt/k", "partNumber=2")).body == bodies[1]
    span = {"Range": f"bytes={MIB5}-{2 * MIB5 + 10}"}
    assert (await client("GET", "/bkt/k", headers=span)).body == whole[MIB5 : 2 * MIB5 + 11]
    assert (await client("GET", "/bkt")).texts("Contents/Size") == [str(len(whole))]


async def test_the_smallest_part_is_measured_without_its_tags(client):
    upload = (await client("POST", "/bkt/k", "uploads", headers=AES)).text("UploadId")
    listed = ""
    for number, body in ((1, bytes(MIB5 - 1)), (2, b"tail")):
        tag = (
            await client("PUT", "/bkt/k", f"partNumber={number}&uploadId={upload}", body=body)
        ).headers["etag"]
        listed += f"<Part><PartNumber>{number}</PartNumber><ETag>{tag}</ETag></Part>"
    xml = f"<CompleteMultipartUpload>{listed}</CompleteMultipartUpload>".encode()
    assert (
        await client.refused("POST", "/bkt/k", f"uploadId={upload}", body=xml)
    ).code == "EntityTooSmall"


async def test_copies_use_the_encryption_of_the_destination_bucket(client):
    configuration = (
        b"<ServerSideEncryptionConfiguration><Rule><ApplyServerSideEncryptionByDefault><SSEAlgorithm>AES256</SSEAlgorithm>"
        b"</ApplyServerSideEncryptionByDefault></Rule></ServerSideEncryptionConfiguration>"
    )
    await client("PUT", "/sealed")
    error = await client.refused("GET", "/sealed", "encryption")
    assert error.code == "ServerSideEncryptionConfigurationNotFoundError"
    await client("PUT", "/sealed", "encryption", body=configuration)
    assert (await client("GET", "/sealed", "encryption")).text(
        "Rule/ApplyServerSideEncryptionByDefault/SSEAlgorithm"
    ) == "AES256"
    await client("PUT", "/sealed/k", body=BIG)
    assert len(stored(client)) == len(BIG) + 4 * TAG
    await client("PUT", "/bkt/plain", headers={"x-amz-copy-source": "sealed/k"})
    assert stored(client, "plain") == BIG
    await client("PUT", "/sealed/again", headers={"x-amz-copy-source": "bkt/plain"})
    assert stored(client, "again") != BIG
    assert (await client("GET", "/sealed/again")).body == BIG
    upload = (await client("POST", "/bkt/big", "uploads", headers=AES)).text("UploadId")
    span = {"x-amz-copy-source": "sealed/k", "x-amz-copy-source-range": f"bytes=7-{SEGMENT + 8}"}
    tag = (await client("PUT", "/bkt/big", f"partNumber=1&uploadId={upload}", headers=span)).text(
        "ETag"
    )
    assert tag == etag(BIG[7 : SEGMENT + 9])
    await client("DELETE", "/sealed", "encryption")
    await client("PUT", "/sealed/k", body=BIG)
    assert stored(client) == BIG


async def test_an_object_is_encrypted_in_place_by_a_copy_onto_itself(client):
    await client("PUT", "/bkt/k", body=BIG)
    onto = {"x-amz-copy-source": "bkt/k"}
    assert (await client.refused("PUT", "/bkt/k", headers=onto)).code == "InvalidRequest"
    await client("PUT", "/bkt/k", headers={**onto, **AES})
    assert stored(client) != BIG
    assert (await client("GET", "/bkt/k")).body == BIG


async def test_older_keys_still_decrypt_older_objects(client):
    await client("PUT", "/bkt/old", body=b"old", headers=AES)
    keys = client.context.key_encryption_keys
    keys.keys[b"2"], keys.newest = bytes(32), b"2"
    await client("PUT", "/bkt/new", body=b"new", headers=AES)
    for name in (b"old", b"new"):
        assert (await client("GET", f"/bkt/{name.decode()}")).body == name
    keys.keys = {b"2": keys.keys[b"2"]}
    assert (await client("GET", "/bkt/new")).body == b"new"


async def test_what_cannot_be_encrypted_is_refused(client):
    for algorithm in ("aws:kms:dsse", "ROT13"):
        headers = {"x-amz-server-side-encryption": algorithm}
        assert (await client.refused("PUT", "/bkt/k", headers=headers)).code == "NotImplemented"
    without = Client()
    await without("PUT", "/bkt")
    assert (await without.refused("PUT", "/bkt/k", headers=AES)).code == "NotImplemented"


async def test_corruption_gives_an_error_and_never_wrong_bytes(client):
    await client("PUT", "/bkt/k", body=BIG, headers=AES)
    (version_ballot,) = client.objects.bodies
    damaged = bytearray(client.objects.bodies[version_ballot])
    damaged[SEGMENT + 100] ^= 1
    client.objects.bodies[version_ballot] = bytes(damaged)
    span = {"Range": f"bytes=0-{SEGMENT - 1}"}
    assert (await client("GET", "/bkt/k", headers=span)).body == BIG[:SEGMENT]
    with pytest.raises(CorruptError, match="damaged"):
        await client("GET", "/bkt/k")


@given(st.lists(st.integers(0, 3 * SEGMENT), min_size=1, max_size=4), st.data())
def test_any_range_of_any_parts_is_found(sizes, data):
    bodies = [noise(size, seed=size) for size in sizes]
    regions = [Region(bytes([number] * 32), len(body)) for number, body in enumerate(bodies)]
    whole = b"".join(bodies)
    kept = b"".join(
        encrypt(region.key, 0, memoryview(body))
        for region, body in zip(regions, bodies, strict=True)
    )
    assert len(kept) == sum(map(stored_size, sizes))
    start = data.draw(st.integers(0, len(whole)))
    stop = data.draw(st.integers(start, len(whole)))
    span, segments = find_segments(regions, start, stop)
    at, found = span.start, b""
    for segment in segments:
        found += decrypt(segment, kept[at : at + segment.stored])
        at += segment.stored
    assert (found, at) == (whole[start:stop], span.stop)


def test_reading_a_large_object_begins_without_listing_its_segments():
    regions = [Region(KEY, 5 << 30)] * 4
    tracemalloc.start()
    try:
        span, segments = find_segments(regions, 0, 20 << 30)
        _, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak < 100_000
    assert (span, next(segments).number) == (range(stored_size(20 << 30)), 0)


def test_a_wrapped_key_is_unwrapped_only_with_its_key_encryption_key():
    wrapped = wrap(KEY, b"k" * 32, bytes(12))
    assert unwrap(KEY, wrapped) == b"k" * 32
    with pytest.raises(DamagedError):
        unwrap(bytes(32), wrapped)


@pytest.mark.parametrize("encryption", [{}, AES])
async def test_the_conditions_of_a_new_upload_hold_until_its_completion(client, encryption):
    body = listing((1, etag(b"a")))

    async def race(condition):
        """Two uploads have the same condition, which the first to complete makes false."""
        winner, loser = [await begin(client, **condition) for _ in range(2)]
        for upload in (winner, loser):
            await part(client, upload, 1, b"a")
        for _ in range(2):  # A retry gets the same response.
            await client("POST", "/bkt/k", f"uploadId={winner}", body=body)
        late = await client.refused("POST", "/bkt/k", f"uploadId={loser}", body=body)
        early = await client.refused("POST", "/bkt/k", "uploads", headers=condition)
        assert late.code == early.code == "PreconditionFailed"

    await race({"If-None-Match": "*"})
    stored = await client("PUT", "/bkt/k", body=b"there", headers=encryption)
    await race({"If-Match": f'"\xe9.", {stored.headers["etag"]}'})


async def test_an_encrypted_copy_keeps_its_last_bytes_when_a_read_is_cancelled(client):
    body = noise(2 * SEGMENT)
    await client("PUT", "/bkt/plain", body=body)
    await client("PUT", "/bkt/k", headers=AES | {"x-amz-copy-source": "bkt/plain"})
    got = await client("GET", "/bkt/k")
    assert (len(got.body), got.headers["etag"]) == (len(body), etag(body))
