"""Behind a proxy that is not trusted, a condition on the client's address fails an Allow, and applies a Deny."""

import json

import pytest

from cluster.base.access_clock import PossibleTime
from s3.authorization.admin_actions import may_administer
from s3.policies.language import grants_of
from s3.protocol.messages import UNKNOWN_CLIENT
from s3.request import Identity
from tests.support.s3.sample_requests import Sample, Store

FORWARDED = Sample("GET", "/bkt", headers={"x-forwarded-for": "203.0.113.7"})
ALLOW = {"Effect": "Allow", "Action": ["s3:*", "admin:*"], "Resource": "*"}
DENY = ALLOW | {"Effect": "Deny"}
CONDITIONS = [
    {operator: {"aws:SourceIp": value}}
    for operator, value in [
        ("IpAddress", "10.0.0.0/8"), ("NotIpAddress", "10.0.0.0/8"), ("IpAddress", "203.0.113.7"),
        ("NotIpAddress", "203.0.113.7"), ("IpAddressIfExists", "10.0.0.0/8"), ("StringNotLike", "10.*"),
        ("ForAllValues:IpAddress", "10.0.0.0/8"), ("Null", "true"), ("Null", "false"),
    ]
]  # fmt: skip


def grants(*statements):
    return grants_of((json.dumps({"Statement": statements}),))


@pytest.mark.parametrize("condition", CONDITIONS)
async def test_an_unknown_address_grants_nothing(condition):
    limited = {"Condition": condition}
    for own in grants(ALLOW | limited), grants(ALLOW, DENY | limited):
        assert (await Store(own).send(FORWARDED)).status == 403
        identity = Identity(access_key="AK", owner="root", owner_id="root", grants=own)
        assert not may_administer(
            identity,
            "admin:ListUsers",
            remote=UNKNOWN_CLIENT,
            is_secure=True,
            now=PossibleTime.exactly(0),
        )


async def test_a_deny_that_another_condition_rules_out_does_not_apply():
    condition = CONDITIONS[0] | {"Bool": {"aws:SecureTransport": "false"}}
    store = Store(grants(ALLOW, DENY | {"Condition": condition}))
    assert (await store.send(FORWARDED)).status == 200
