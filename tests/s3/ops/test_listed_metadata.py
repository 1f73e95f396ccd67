"""A listing with metadata=true shows the metadata and the tags that its caller may read, as MinIO's does."""

import json

import pytest

from s3.policies.language import grants_of
from tests.support.s3.client import Client

LISTINGS = ["list-type=2", "versions", "prefix="]
HEADERS = {
    "x-amz-tagging": "keep=yes&a+b=c%2Bd", "x-amz-meta-my-own_x": "<ann>", "content-type": "text/plain",
    "cache-control": "no-cache",
}  # fmt: skip
METADATA = {
    "content-type": "text/plain",
    "cache-control": "no-cache",
    "X-Amz-Meta-My-Own_x": "<ann>",
}
TAGS = "a%20b=c%2Bd&keep=yes"


@pytest.fixture
async def client() -> Client:
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/precious", headers=HEADERS)
    return client


async def listed(client, query):
    """Returns the metadata and the tags of each entry."""
    root = (await client("GET", "/bkt", query)).xml
    return [
        (
            {item.tag.rpartition("}")[2]: item.text for item in entry.findall("{*}UserMetadata/*")},
            entry.findtext("{*}UserTags"),
        )
        for entry in root.findall("{*}Contents") + root.findall("{*}Version")
    ]


@pytest.mark.parametrize("listing", LISTINGS)
async def test_metadata_and_tags_are_listed_on_request(client, listing):
    await client("PUT", "/bkt/scrap")
    plain = {"content-type": "binary/octet-stream"}
    assert await listed(client, f"{listing}&metadata=true") == [(METADATA, TAGS), (plain, None)]
    assert await listed(client, listing) == [({}, None), ({}, None)]


KEPT = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/keep": "yes"}}}


@pytest.mark.parametrize(
    ("listing", "denied", "more", "expected"),
    [
        ("list-type=2", "s3:GetObject", {}, ({}, TAGS)),
        ("list-type=2", "s3:GetObjectTagging", {}, (METADATA, None)),
        ("list-type=2", "s3:Get*", KEPT, ({}, None)),
        ("list-type=2", "s3:Get*", {"Resource": "arn:aws:s3:::bkt/other"}, (METADATA, TAGS)),
        ("versions", "s3:GetObjectVersion", {}, ({}, TAGS)),
        ("versions", "s3:GetObjectVersionTagging", {}, (METADATA, None)),
    ],
)
async def test_a_listing_shows_no_more_than_a_read(client, listing, denied, more, expected):
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": denied, "Resource": "*", **more},
    ]
    client.grants = grants_of((json.dumps({"Version": "2012-10-17", "Statement": statements}),))
    assert await listed(client, f"{listing}&metadata=true") == [expected]


async def test_a_read_returns_the_tags_on_request(client):
    asked = await client("HEAD", "/bkt/precious", headers={"x-amz-tagging-directive": "ACCESS"})
    assert asked.headers["x-amz-tagging"] == TAGS
    assert "x-amz-tagging" not in (await client("HEAD", "/bkt/precious")).headers


async def test_a_name_that_xml_cannot_hold_is_not_left_out(client):
    await client("PUT", "/bkt/odd", headers={"x-amz-meta-a+b": "1"})
    error = await client.refused("GET", "/bkt", "list-type=2&metadata=true")
    assert error.code == "NotImplemented"
