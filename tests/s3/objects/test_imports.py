"""An imported version keeps its time, its ETag and its retention, and importing requires a permission."""

import hashlib

import pytest

from s3.buckets.expirer import ObjectsExpired
from s3.policies.language import Grants, parse_policy
from tests.s3.objects.imported_writes import (
    ETAG,
    THEN,
    TIME,
    WRITES,
    open_upload,
    set_default_retention,
)
from tests.support.s3.client import Client
from tests.support.s3.digests import stored_digests
from tests.support.s3.fake_objects import START_MS
from tests.support.s3.keys import AES, NAMED, NamedKeys
from tests.support.s3.lifecycle_rules import document, expirer, rule
from tests.support.s3.versioning import configuration

MD5 = hashlib.md5(b"other").hexdigest()


@pytest.fixture
async def client():
    client = Client(key_encryption_keys=NamedKeys())
    await client("PUT", "/bkt", headers={"x-amz-bucket-object-lock-enabled": "true"})
    return client


@WRITES
@pytest.mark.parametrize("how", [{}, AES, NAMED], ids=["plain", "SSE-S3", "SSE-KMS"])
@pytest.mark.parametrize("etag", [MD5, "opaque_tag-7"])
async def test_a_version_keeps_its_time_and_its_etag(client, write, how, etag):
    await write(client, THEN | how | {ETAG: etag})
    found = await client("GET", "/bkt/k")
    assert (found.body, found.headers["etag"]) == (b"data", f'"{etag}"')
    assert found.headers["last-modified"] == "Wed, 04 Mar 2015 05:06:07 GMT"
    assert (await client("GET", "/bkt")).texts("Contents/ETag") == [f'"{etag}"']
    assert bool(stored_digests(client, bytes.fromhex(MD5))) == (etag == MD5 and not how)
    assert (await client("PUT", "/bkt/k", headers={"if-match": etag})).status == 200


async def test_versions_and_markers_keep_times_that_are_out_of_order(client):
    times = ["2015-03-04T05:06:09.000Z", "2015-03-04T05:06:07.000Z", "2015-03-04T05:06:08.000Z"]
    for method, time in zip(("PUT", "PUT", "DELETE"), times, strict=True):
        await client(method, "/bkt/k", headers={TIME: time})
    assert (await client("GET", "/bkt", "versions")).texts("*/LastModified") == times[::-1]


@WRITES
async def test_a_version_has_exactly_its_own_retention(client, write):
    await set_default_retention(client)
    ended = {
        "x-amz-object-lock-mode": "GOVERNANCE",
        "x-amz-object-lock-retain-until-date": "2016-01-01T00:00:00.000Z",
    }
    for lock in ({}, ended):
        await write(client, THEN | lock)
        headers = (await client("HEAD", "/bkt/k")).headers
        assert {name: headers[name] for name in headers if "object-lock" in name} == lock


async def test_lifecycle_rules_count_from_the_imported_time(client, autojump_clock):
    await client("PUT", "/bkt", "lifecycle", body=document(rule()))
    await client("PUT", "/bkt/old", headers=THEN)
    await client("PUT", "/bkt/new")
    events = []
    await expirer(client.objects, START_MS / 1000 + 600, events).run_once()
    assert events == [ObjectsExpired(bucket="bkt", versions=1, uploads=0)]
    assert (await client("GET", "/bkt")).texts("Contents/Key") == ["new"]


async def test_completing_an_import_needs_the_permission_too(client):
    query, body = await open_upload(client, THEN | {ETAG: MD5})
    policy = '{"Statement": {"Effect": "Allow", "Action": "s3:PutObject", "Resource": "*"}}'
    client.grants = Grants(parse_policy(policy))
    assert (await client.refused("POST", "/bkt/k", query, body=body)).code == "AccessDenied"


@pytest.mark.parametrize(
    ("method", "query", "headers", "code"),
    [
        ("PUT", "", {ETAG: MD5}, "InvalidArgument"),
        ("PUT", "", {TIME: "yesterday"}, "InvalidArgument"),
        ("PUT", "", {TIME: "1969-12-31T00:00:00Z"}, "InvalidArgument"),
        ("PUT", "", THEN | {ETAG: "siv.AAAA"}, "InvalidArgument"),
        ("PUT", "", THEN | {ETAG: "<a>"}, "InvalidArgument"),
        ("PUT", "", THEN | {"x-amz-copy-source": "bkt/k"}, "NotImplemented"),
        ("DELETE", "", THEN | {ETAG: MD5}, "NotImplemented"),
        ("DELETE", "versionId=null", THEN, "InvalidRequest"),
    ],
)
async def test_what_cannot_be_imported_is_refused(client, method, query, headers, code):
    assert (await client.refused(method, "/bkt/k", query, headers=headers)).code == code


async def test_an_imported_marker_never_deletes_data(client):
    await client("PUT", "/plain")
    await client("PUT", "/plain/k")
    assert (await client.refused("DELETE", "/plain/k", headers=THEN)).code == "InvalidRequest"
    await client("PUT", "/plain", "versioning", body=configuration("Suspended"))
    assert (await client.refused("DELETE", "/plain/k", headers=THEN)).code == "InvalidRequest"


@WRITES
async def test_an_import_keeps_a_tag_with_the_reserved_prefix(client, write):
    await write(client, THEN | {"x-amz-tagging": "aws:a=b"})
    assert (await client("GET", "/bkt/k", "tagging")).texts("*/*/Key") == ["aws:a"]
