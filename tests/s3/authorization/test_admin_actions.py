"""Who may run admin operations."""

import json

import pytest

from cluster.base.access_clock import PossibleTime
from s3.authorization.admin_actions import (
    ASSUME_ROLE,
    is_denied,
    may_administer,
    may_always_administer,
)
from s3.policies.conditions import PolicyError
from s3.policies.language import BUILT_IN, EVERYTHING, grants_of, limit_grants, parse_policy
from s3.request import Identity

ADMIN = {"Effect": "Allow", "Action": "admin:*"}
WHERE = {"remote": "10.0.0.1", "is_secure": False, "now": PossibleTime.exactly(0)}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def user(*statements, **fields):
    fields = {"owner": "root", "user": "ann", "grants": grants_of((policy(*statements),))} | fields
    return Identity(access_key="AK", **fields)


def allow(**fields):
    return {"Effect": "Allow", "Resource": "*"} | fields


def deny(**fields):
    return {"Effect": "Deny", "Resource": "*"} | fields


@pytest.mark.parametrize(
    ("identity", "expected"),
    [
        (user(ADMIN), True),
        (user(allow(Action="admin:Add*", Resource="arn:aws:s3:::*")), True),
        (user(user="", grants=EVERYTHING), True),
        (user(grants=grants_of((BUILT_IN["consoleAdmin"],))), True),
        (user(ADMIN, deny(Action="*", Resource="arn:aws:s3:::secret/*")), True),
        (user(ADMIN | {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}), True),
        (user(ADMIN | {"Condition": {"Bool": {"aws:SecureTransport": "true"}}}), False),
        (user(allow(Action="*")), False),
        (user(allow(Action=["s3:*", "*", "admin:List*"])), False),
        (user(allow(NotAction="s3:DeleteObject")), False),
        (user(allow(NotAction="admin:RemoveUser")), False),
        (user(grants=grants_of((BUILT_IN["readwrite"],))), False),
        (user(ADMIN, deny(Action="*")), False),
        (user(ADMIN, deny(NotAction="s3:*")), False),
        (user(ADMIN, owner="sales", owner_id="sales:01"), False),
        (user(user="", grants=EVERYTHING, owner="sales", owner_id="sales:01"), False),
        (user(user="", grants=limit_grants(EVERYTHING, [policy(allow(Action="*"))])), False),
        (user(allow(Action="s3:*"), has_signed_in=True), False),
    ],
)
def test_only_an_admin_action_makes_an_administrator(identity, expected):
    assert may_administer(identity, "admin:AddUser", **WHERE) is expected


def test_a_user_who_has_signed_in_manages_its_own_keys_unless_that_is_denied():
    action, tenant = "admin:CreateOwnAccessKey", {"owner": "sales", "owner_id": "sales:01"}
    assert may_administer(user(allow(Action="s3:*"), has_signed_in=True, **tenant), action, **WHERE)
    assert may_administer(user(allow(Action=action), **tenant), action, **WHERE)
    assert not may_administer(user(allow(Action="*")), action, **WHERE)
    assert not may_administer(user(deny(Action=action), has_signed_in=True), action, **WHERE)


def test_a_conditional_permission_is_not_carried_into_an_outage():
    local = {"Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}
    assert may_always_administer(user(ADMIN), "admin:GetMetrics")
    assert not may_always_administer(user(ADMIN | local), "admin:GetMetrics")
    assert not may_always_administer(user(ADMIN, deny(Action="*", **local)), "admin:GetMetrics")


def test_only_a_deny_forbids_assume_role():
    assert not is_denied(user(allow(Action="s3:GetObject")), ASSUME_ROLE, **WHERE)
    assert is_denied(user(allow(Action="*"), deny(Action="sts:*")), ASSUME_ROLE, **WHERE)


@pytest.mark.parametrize(
    ("statement", "bucket"),
    [
        (allow(Action="admin:*", Resource="arn:aws:s3:::one"), ""),
        ({"Effect": "Deny", "Action": "admin:*", "NotResource": "*"}, ""),
        ({"Effect": "Allow", "Action": ["admin:*", "s3:*"]}, ""),
        (allow(Action="admin:*", Principal="*", Resource="arn:aws:s3:::one"), "one"),
    ],
)
def test_an_admin_action_that_could_not_work_as_written_is_refused(statement, bucket):
    with pytest.raises(PolicyError):
        parse_policy(policy(statement), of_bucket=bucket)
