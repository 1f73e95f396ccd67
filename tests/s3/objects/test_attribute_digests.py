"""The digest in a listing of versions covers what a migration compares, and only a full reader gets it."""

import json

import pytest

from s3.encryption.segments import CUSTOMER, Encryption
from s3.objects.attribute_digests import attribute_digest, attribute_digest_xml
from s3.objects.imports import DIGESTS_HEADER, ChangeTimes
from s3.objects.lock import COMPLIANCE, GOVERNANCE, Lock
from s3.objects.metadata import ObjectMeta, encode
from s3.policies.language import grants_of
from s3.request import Need
from tests.support.s3.client import Client

NOW = 100.0
KEPT = {"Condition": {"StringEquals": {"s3:ExistingObjectTag/keep": "yes"}}}


def test_each_attribute_changes_the_digest():
    variants = [
        ObjectMeta(),
        ObjectMeta(content_type="text/plain"),
        ObjectMeta(headers={"a": "b"}),
        ObjectMeta(user={"a": b"b"}),
        ObjectMeta(tags={"a": "b"}),
        ObjectMeta(tags={"a": ""}),
        ObjectMeta(tags={"ab": ""}),
        ObjectMeta(lock=Lock(hold=True)),
        ObjectMeta(lock=Lock(GOVERNANCE, 100_001)),
        ObjectMeta(lock=Lock(GOVERNANCE, 100_002)),
        ObjectMeta(lock=Lock(COMPLIANCE, 100_001)),
    ]
    assert len({attribute_digest(meta, NOW) for meta in variants}) == len(variants)


@pytest.mark.parametrize(
    ("one", "other"),
    [
        (ObjectMeta(tags={"a": "1", "b": "2"}), ObjectMeta(tags={"b": "2", "a": "1"})),
        (ObjectMeta(), ObjectMeta(lock=Lock(COMPLIANCE, 100_000))),
        (ObjectMeta(), ObjectMeta(changed=ChangeTimes(1, 2, 3), checksum_value="x", owner_id="y")),
    ],
)
def test_what_a_copy_does_not_keep_leaves_the_digest_alone(one, other):
    assert attribute_digest(one, NOW) == attribute_digest(other, NOW)


def test_a_version_with_a_key_of_the_client_has_no_digest():
    attributes = encode(ObjectMeta(encryption=Encryption(algorithm=CUSTOMER)))
    assert attribute_digest_xml(None, Need("", "bkt", b"k"), attributes, NOW) == ""


@pytest.mark.parametrize(
    ("denied", "more", "shown"),
    [
        ("s3:PutObject", {}, ["plain", "tagged"]),
        ("s3:GetObjectVersion", {}, []),
        ("s3:GetObjectVersionTagging", {}, []),
        ("s3:GetObjectVersionAcl", {}, []),
        ("s3:GetObjectRetention", {}, []),
        ("s3:GetObjectLegalHold", {}, []),
        ("s3:GetObjectVersion", KEPT, ["plain"]),
        ("s3:Get*", {"Resource": "arn:aws:s3:::bkt/plain"}, ["tagged"]),
    ],
)
async def test_a_digest_needs_the_header_and_every_permission(denied, more, shown):
    client = Client()
    await client("PUT", "/bkt")
    await client("PUT", "/bkt/plain")
    await client("PUT", "/bkt/tagged", headers={"x-amz-tagging": "keep=yes"})
    statements = [
        {"Effect": "Allow", "Action": "s3:*", "Resource": "*"},
        {"Effect": "Deny", "Action": denied, "Resource": "*", **more},
    ]
    client.grants = grants_of((json.dumps({"Version": "2012-10-17", "Statement": statements}),))
    for headers, expected in ({DIGESTS_HEADER: "true"}, shown), ({}, []):
        root = (await client("GET", "/bkt", "versions", headers=headers)).xml
        entries = root.findall("{*}Version[{*}AttributeDigest]")
        assert [entry.findtext("{*}Key") for entry in entries] == expected
