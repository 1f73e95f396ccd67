"""A policy reads back as a client of MinIO has written it, and only its translation decides."""

import json

import pytest

from cluster.access.records import MAX_DOCUMENT
from ext.minio.policies import accept_policy, show_policy
from ext.minio.translation import translate_policy
from s3.policies.language import ARN, parse_policy


def policy(effect="Allow", resources=("data/*",), **more):
    resources = [ARN + resource for resource in resources]
    statement = {"Effect": effect, "Action": ["s3:GetObject"], "Resource": resources, **more}
    return {"Version": "2012-10-17", "Statement": [statement]}


def translation_of(given):
    return translate_policy(given).document


@pytest.mark.parametrize(
    "form", [{"for_ldap": False}, {"for_ldap": True}, {"for_ldap": False, "is_shared": True}]
)
@pytest.mark.parametrize(
    "given",
    [
        policy(),
        policy("Deny", ["data/${aws:username}/ü"]),
        policy("Deny", Condition={"ForAnyValue:StringNotEquals": {"aws:Referer": ["a"]}}),
        policy() | {"ID": "mine", "Id": "MinIO original: {}"},
    ],
)
def test_the_original_is_shown_and_the_translation_is_enforced(given, form):
    stored = accept_policy(given, **form)
    assert show_policy(stored, **form) == given
    assert parse_policy(stored) == parse_policy(
        json.dumps(translate_policy(given, **form).document)
    )


def test_a_single_value_is_shown_in_a_list_as_on_minio():
    stored = accept_policy(policy(Action="s3:GetObject"), for_ldap=False)
    assert show_policy(stored) == policy()


def test_the_original_of_a_policy_that_was_edited_in_another_way_is_not_shown():
    edited = translation_of(policy(resources=["secret/*"]))
    stored = json.loads(accept_policy(policy(), for_ldap=False)) | edited
    assert show_policy(json.dumps(stored)) == edited


@pytest.mark.parametrize("forged", ["", "[]", "{}", '{"Statement":1}', "\ud800", "[" * 5000])
def test_a_forged_original_is_not_shown(forged):
    stored = translation_of(policy())
    assert show_policy(json.dumps(stored | {"Id": f"MinIO original: {forged}"})) == stored


def test_a_forged_original_shows_no_deny_without_effect():
    given = policy()
    idle = {"Effect": "Deny", "Action": ["s3:DeleteObject"], "Resource": [f"{ARN}data"]}
    forged = json.dumps(given | {"Statement": [*given["Statement"], idle]})
    stored = translation_of(given)
    assert show_policy(json.dumps(stored | {"Id": f"MinIO original: {forged}"})) == stored


def test_a_policy_that_leaves_no_space_for_its_original_is_still_accepted():
    given = policy(resources=[f"data/{number:0100}" for number in range(120)])
    stored = accept_policy(given, for_ldap=False)
    assert len(stored) <= MAX_DOCUMENT
    assert show_policy(stored) == translation_of(given)
