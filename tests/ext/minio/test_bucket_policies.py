"""The translation of MinIO's bucket policies. tests/interop/test_migrated_access.py compares it with a real MinIO."""

import json

import pytest

from ext.minio.bucket_policies import translate_bucket_policy
from ext.minio.translation import translate_policy
from s3.policies.decision import Decision, Question, evaluate
from s3.policies.language import ARN, NO_GRANTS, Statements, parse_policy

ANN = {"aws:principalarn": ["arn:aws:iam::default:user/ann"], "aws:username": ["ann"]}


def rule(effect, action, resource="bkt/*", **fields):
    return {
        "Effect": effect,
        "Principal": "*",
        "Action": [action],
        "Resource": [ARN + resource],
    } | fields


def translate(*statements):
    text = json.dumps({"Version": "2012-10-17", "Statement": statements})
    return translate_bucket_policy(text, "bkt", has_versions=True)


def decide(policy, action, key="secret", facts=None):
    statements = Statements(parse_policy(policy.text, of_bucket="bkt"))
    question = Question(action, f"{ARN}bkt/{key}", facts or {})
    return evaluate(question, NO_GRANTS, statements, is_foreign=False)


@pytest.mark.parametrize(
    "action", ["s3:GetObject", "s3:DeleteObject", "s3:GetObjectTagging", "s3:PutObjectTagging"]
)
def test_a_deny_covers_versions_and_nothing_applies_to_signed_requests(action):
    policy = translate(rule("Allow", "s3:*"), rule("Deny", action, "bkt/secret*"))
    of_version = action.replace("Object", "ObjectVersion")
    assert decide(policy, of_version) is Decision.EXPLICIT_DENY
    assert decide(policy, of_version, "open") is Decision.ALLOW
    assert decide(policy, action, facts=ANN) is Decision.IMPLICIT_DENY
    assert decide(policy, "s3:ReplicateObject") is Decision.EXPLICIT_DENY
    assert policy.notes
    assert not policy.losses


@pytest.mark.parametrize(
    "fields",
    [
        {"Condition": {"StringEquals": {"aws:username": ["ann"]}}},
        {"Condition": {"StringNotEquals": {"aws:principaltype": ["Anonymous"]}}},
        {"Principal": {"AWS": ["arn:aws:iam::default:user/ann"]}},
    ],
)
def test_an_allow_for_signed_users_grants_nothing(fields):
    policy = translate(rule("Allow", "s3:GetObject", **fields))
    assert decide(policy, "s3:GetObject", facts=ANN) is Decision.IMPLICIT_DENY


def test_a_deny_that_cannot_be_expressed_becomes_wider():
    odd = {"StringEquals": {"s3:authType": ["Anonymous"]}}
    policy = translate(rule("Allow", "s3:*"), rule("Deny", "s3:GetObject", "bk*", Condition=odd))
    assert decide(policy, "s3:GetObject") is Decision.EXPLICIT_DENY
    assert policy.losses


def test_a_policy_of_mc_anonymous_stays_as_it_is_so_that_mc_can_remove_it():
    download = rule("Allow", "s3:GetObject")
    policy = translate(download)
    assert json.loads(policy.text)["Statement"] == [download]
    assert "s3:GetObjectVersion" in policy.notes[0]


@pytest.mark.parametrize(("effect", "field"), [("Deny", "Action"), ("Allow", "NotAction")])
def test_a_user_who_must_not_write_a_policy_cannot_put_acls_in_force(effect, field):
    statement = {"Effect": effect, field: ["s3:PutBucketPolicy"], "Resource": [f"{ARN}*"]}
    (translated,) = translate_policy({"Statement": [statement]}).document["Statement"]
    assert "s3:PutBucketPublicAccessBlock" in translated[field]
