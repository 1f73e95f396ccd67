"""On real drives, a request does no work for the uploads, parts and bytes that it does not touch."""

import cProfile
from functools import partial

import pytest

from cluster.base.path_sizes import MEDIUM_WORK
from cluster.register.records import ChangeKind
from s3.ops import complete_upload
from tests.support.objects.local_store import noise, open_store
from tests.support.s3.client import Client
from tests.support.s3.keys import AES, NAMED, NamedKeys
from tests.support.s3.multipart import begin, listing, part
from tests.support.s3.versioning import configuration

ONTO_ITSELF = {"x-amz-copy-source": "/bkt/k", "x-amz-metadata-directive": "REPLACE"}


@pytest.fixture
async def client(tmp_path, monkeypatch):
    monkeypatch.setattr(complete_upload, "MIN_PART_BYTES", 1)
    async with open_store(tmp_path) as local:
        client = Client(local.store, key_encryption_keys=NamedKeys(), scheme="https")
        await client("PUT", "/bkt")
        yield client


async def count_calls(request, name):
    """Returns how often a request calls functions with this name."""
    with cProfile.Profile() as profile:
        await request()
    entries = profile.getstats()
    return sum(entry.callcount for entry in entries if getattr(entry.code, "co_name", "") == name)


async def find_data(client):
    found = await client.objects.get(await client.objects.get_bucket("bkt"), b"k")
    return [stored.data_id for stored in await found.parts()]


async def test_a_listing_of_uploads_ends_with_its_prefix(client):
    keys = [f"b/{number:02}" for number in range(12)]
    for key in "a", *keys, "c":
        await begin(client, key)
    assert (await client("GET", "/bkt", "uploads&prefix=b/")).texts("Upload/Key") == keys
    assert await count_calls(partial(client, "GET", "/bkt", "uploads&prefix=a"), "_read_row") > 0
    assert await count_calls(partial(client, "GET", "/bkt", "uploads&prefix=a/"), "_read_row") == 0


@pytest.mark.parametrize("query", ["max-uploads=2", "delimiter=/"])
async def test_a_listing_of_uploads_reads_little_more_than_it_shows(client, query):
    for key in "a", *(f"b/{number:02}" for number in range(12)), "c":
        await begin(client, key)
    request = partial(client, "GET", "/bkt", f"uploads&{query}")
    assert (await request()).texts("Upload/Key") == ["a", "c" if "/" in query else "b/00"]
    assert await count_calls(request, "object_key") <= 4


async def test_a_short_page_of_versions_passes_uploads_in_growing_steps(client):
    for number in range(12):
        await begin(client, f"a/{number}")
    await client("PUT", "/bkt/b")
    request = partial(client, "GET", "/bkt", "versions&max-keys=1")
    assert (await request()).texts("Version/Key") == ["b"]
    assert await count_calls(request, "_count_complete") <= 4


async def test_a_range_touches_only_its_parts(client):
    upload, bodies = await begin(client, **AES), [*(noise(size) for size in range(1, 35)), b""]
    tags = [
        (number, (await part(client, upload, number, body)).headers["etag"])
        for number, body in enumerate(bodies, 1)
    ]
    await client("POST", "/bkt/k", f"uploadId={upload}", body=listing(*tags))
    whole = b"".join(bodies)
    for start, stop in (0, len(whole)), (0, 1), (3, 6), (5, 11), (len(whole) - 1, len(whole)):
        read = partial(client, "GET", "/bkt/k", headers={"Range": f"bytes={start}-{stop - 1}"})
        assert (await read()).body == whole[start:stop]
    names = "part_key", "part_size", "decode_parts"
    assert [await count_calls(read, name) for name in names] == [1, 1, 0]
    read = partial(client, "GET", "/bkt/k", "partNumber=30")
    assert (await read()).body == bodies[29]
    assert [await count_calls(read, name) for name in names] == [1, 2, 0]


@pytest.mark.parametrize("how", [{}, AES], ids=["plain", "encrypted"])
async def test_new_metadata_keeps_the_data(client, how):
    body, changes = noise(MEDIUM_WORK + 1), []
    stored = await client("PUT", "/bkt/k", body=body, headers=how)
    data, headers = await find_data(client), ONTO_ITSELF | how | {"content-type": "video/mp4"}
    refused = await client.refused("PUT", "/bkt/k", headers=headers | {"If-Match": '"other"'})
    assert refused.code == "PreconditionFailed"
    client.objects.context.observers["bkt"] = changes.append
    copied = await client("PUT", "/bkt/k", headers=headers | {"If-Match": stored.headers["etag"]})
    assert await find_data(client) == data
    assert [change.kind for change in changes] == [ChangeKind.CREATED]
    read = await client("GET", "/bkt/k", headers={"x-amz-checksum-mode": "ENABLED"})
    assert (read.body, read.headers["content-type"]) == (body, "video/mp4")
    assert copied.text("ETag") == read.headers["etag"] == stored.headers["etag"]
    assert copied.text("ChecksumCRC64NVME") == read.headers["x-amz-checksum-crc64nvme"]


async def test_another_key_or_a_new_version_gets_its_own_data(client):
    await client("PUT", "/bkt/k", body=noise(MEDIUM_WORK + 1), headers=AES)
    first = await find_data(client)
    await client("PUT", "/bkt/k", headers=ONTO_ITSELF | NAMED | {"content-type": "a/a"})
    second = await find_data(client)
    await client("PUT", "/bkt", "versioning", body=configuration("Enabled"))
    await client("PUT", "/bkt/k", headers=ONTO_ITSELF | NAMED | {"content-type": "b/b"})
    assert first != second != await find_data(client)
