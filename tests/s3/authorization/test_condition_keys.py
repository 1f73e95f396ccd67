"""Condition keys that come from a request's headers, body or connection work in both Allow and Deny statements."""

import pytest
from msgspec.structs import replace

from s3.policies.language import grants_of
from s3.request import Credential, Identity
from tests.support.s3.bucket_policies import policy
from tests.support.s3.client import Client, Raw
from tests.support.s3.service import ACCESS, SECRET, gateway, request

# from the gateway's current date
LATER = {days: f"2013-05-{24 + days}T00:00:00Z" for days in (2, 7)}
CREATED_IN = b"<CreateBucketConfiguration><LocationConstraint>%s</LocationConstraint></CreateBucketConfiguration>"
RETAINED = "<Retention><Mode>{}</Mode><RetainUntilDate>{}</RetainUntilDate></Retention>"
NOTHING = b""


def lock(mode, days):
    return {"x-amz-object-lock-mode": mode, "x-amz-object-lock-retain-until-date": LATER[days]}


def retained(mode, days):
    return {"body": RETAINED.format(mode, LATER[days]).encode()}


CASES = {
    "location": (
        "PUT /new",
        {"StringEquals": {"s3:LocationConstraint": "us-east-1"}},
        {"body": CREATED_IN % b"us-east-1"},
        {"body": NOTHING},
    ),
    "mode of a new object": (
        "PUT /locked/k2",
        {"StringEquals": {"s3:object-lock-mode": "GOVERNANCE"}},
        {"headers": lock("GOVERNANCE", 2)},
        {"headers": lock("COMPLIANCE", 2)},
    ),
    "mode of a retention": (
        "PUT /locked/k?retention",
        {"StringEquals": {"s3:object-lock-mode": "GOVERNANCE"}},
        retained("GOVERNANCE", 2),
        retained("COMPLIANCE", 2),
    ),
    "end of a retention": (
        "PUT /locked/k?retention",
        {"DateLessThan": {"s3:object-lock-retain-until-date": "2013-05-27"}},
        retained("GOVERNANCE", 2),
        retained("GOVERNANCE", 7),
    ),
    "days of a retention": (
        "PUT /locked/k?retention",
        {"NumericLessThanEquals": {"s3:object-lock-remaining-retention-days": "2"}},
        retained("GOVERNANCE", 2),
        retained("GOVERNANCE", 7),
    ),
    "legal hold": (
        "PUT /locked/k?legal-hold",
        {"StringEquals": {"s3:object-lock-legal-hold": "ON"}},
        {"body": b"<LegalHold><Status>ON</Status></LegalHold>"},
        {"body": b"<LegalHold><Status>OFF</Status></LegalHold>"},
    ),
    "version of TLS": (
        "GET /locked/k",
        {"NumericGreaterThanEquals": {"s3:TlsVersion": "1.3"}},
        {"tls": "1.3"},
        {"tls": "1.2"},
    ),
    "no TLS": (
        "GET /locked/k",
        {"Null": {"s3:TlsVersion": "false"}},
        {"tls": "1.2"},
        {"tls": ""},
    ),
    "uploads are no new objects yet": (
        "POST /locked/k?uploads",
        {"Bool": {"s3:ObjectCreationOperation": "false"}},
        {},
        None,
    ),
    "new objects": (
        "PUT /locked/k3",
        {"Bool": {"s3:ObjectCreationOperation": "true"}},
        {},
        None,
    ),
    "ownership of a new bucket": (
        "PUT /new",
        {"StringEquals": {"s3:x-amz-object-ownership": "BucketOwnerEnforced"}},
        {"headers": {"x-amz-object-ownership": "BucketOwnerEnforced"}},
        {"headers": {"x-amz-object-ownership": "ObjectWriter"}},
    ),
}


async def world():
    client = Client()
    await client("PUT", "/locked", headers={"x-amz-bucket-object-lock-enabled": "true"})
    await client("PUT", "/locked/k", body=b"x")
    return client


async def ask(client, what, statements, *, body=b"", headers=None, tls=""):
    method, target = what.split()
    subject = gateway(client.objects, [])
    identity = Identity(
        access_key=ACCESS,
        owner="root",
        user="ann",
        grants=grants_of((policy(*statements).decode(),)),
    )
    subject._credentials.credential = Credential(identity=identity, secret=SECRET)
    items = [(b"content-length", b"%d" % len(body))]
    items += [(name.encode(), value.encode()) for name, value in (headers or {}).items()]
    head = request(method, target, "good", more=items, payload="UNSIGNED-PAYLOAD")
    return (await subject.handle(replace(head, tls=tls), Raw(body))).status


@pytest.mark.parametrize("name", CASES)
async def test_a_condition_allows_and_denies(name):
    what, condition, held, other = CASES[name]
    everything = {"Effect": "Allow", "Action": "s3:*", "Resource": "*"}
    for sent, holds in ((held, True), (other, False)):
        if sent is None:
            continue
        allowing = [everything | {"Condition": condition}]
        denying = [everything, everything | {"Effect": "Deny", "Condition": condition}]
        assert await ask(await world(), what, denying, **sent) == (403 if holds else 200)
        assert await ask(await world(), what, allowing, **sent) == (200 if holds else 403)


async def test_the_policy_of_a_bucket_limits_retentions():
    client = await world()
    text = policy(
        {
            "Effect": "Deny",
            "Principal": "*",
            "Action": "s3:PutObjectRetention",
            "Resource": "arn:aws:s3:::locked/*",
            "Condition": {"NumericGreaterThan": {"s3:object-lock-remaining-retention-days": "5"}},
        }
    )
    await client("PUT", "/locked", "policy", body=text)
    everything = [{"Effect": "Allow", "Action": "s3:*", "Resource": "*"}]
    what = "PUT /locked/k?retention"
    assert await ask(client, what, everything, **retained("GOVERNANCE", 7)) == 403
    assert await ask(client, what, everything, **retained("GOVERNANCE", 2)) == 200
