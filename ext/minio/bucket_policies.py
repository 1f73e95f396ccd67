"""Rewrites a bucket policy of MinIO so that it allows no more here than it did there. Pure.

On MinIO, a bucket policy decides only unsigned requests, and an action on objects covers their versions. Unlike in the
policy of an identity, the resource BUCKET/* does not cover the bucket.

A policy that only opens a bucket, as `mc anonymous set` writes it, stays as it is. It gives signed callers nothing that
they could not get without signing. And `mc anonymous set none` removes only the statements that it recognizes, so it
would leave a rewritten policy in force.
"""

import json
from typing import Any

import attrs
import msgspec

from ext.minio.conditions import translate_condition
from ext.minio.translation import (
    ACTIONS_OF_VERSIONS,
    MinioStatement,
    as_sorted_list,
    with_implied_actions,
    without_idle_elements,
)
from s3.authorization.validation import validate_policy
from s3.policies.conditions import PolicyError
from s3.policies.language import ARN

_Json = dict[str, Any]
_VERSION = "2012-10-17"
_UNSIGNED = {"aws:PrincipalArn": "true"}  # for the operator Null
# What `mc anonymous set` allows.
_PLAIN_ACTIONS = frozenset(
    {
        "s3:AbortMultipartUpload",
        "s3:DeleteObject",
        "s3:GetBucketLocation",
        "s3:GetObject",
        "s3:ListBucket",
        "s3:ListBucketMultipartUploads",
        "s3:ListMultipartUploadParts",
        "s3:PutObject",
    }
)
# These condition keys have the same value whether or not a request is signed.
_PLAIN_KEYS = frozenset({"aws:referer", "aws:securetransport", "aws:sourceip", "s3:prefix"})
# An unsigned request lacks these keys here, while MinIO may give them a value.
_KEYS_OF_SIGNERS = frozenset(
    {"aws:userid", "aws:username", "s3:authtype", "s3:signatureage", "s3:signatureversion"}
)
# MinIO never asks a bucket policy for these actions, so to name them had no effect.
_NEVER_ASKED = frozenset(ACTIONS_OF_VERSIONS.values()) - {
    "s3:GetObjectVersion",
    "s3:ListBucketVersions",
}
# A wildcard covers these actions, but on MinIO it gave strangers no such power.
_ONLY_HERE = (
    "s3:PutBucketAcl",
    "s3:PutBucketLogging",
    "s3:PutBucketOwnershipControls",
    "s3:PutBucketPublicAccessBlock",
    "s3:PutBucketWebsite",
    "s3:PutObjectAcl",
    "s3:PutObjectVersionAcl",
    "s3:Replicate*",
)
_REWRITTEN = (
    "The policy was rewritten to decide only unsigned requests, and to cover versions, as on MinIO. A job that sets "
    "the original again can undo this, so give it the rewritten one."
)
_UNCHANGED = (
    "What the policy allows to everybody, it also allows to signed requests here. MinIO decided those only by the "
    "policies of their users."
)
_NO_VERSIONS = (
    "The policy allows no unsigned requests for versions here, as it did on MinIO. If they are needed, add actions "
    "such as s3:GetObjectVersion."
)
_DENIES_VERSIONS = (
    "A Deny of an action such as s3:DeleteObjectVersion had no effect on MinIO, but applies "
    "to versions here."
)
_NAMES_USERS = (
    "A statement for named principals was left out, because it had no effect on MinIO. If it "
    "should apply, add it."
)


class _Statement(MinioStatement, rename="pascal", forbid_unknown_fields=True):
    @property
    def is_for_everybody(self) -> bool:
        named = self.principal.get("AWS") if isinstance(self.principal, dict) else self.principal
        return any(set(pattern) == {"*"} for pattern in as_sorted_list(named))

    @property
    def keys(self) -> set[str]:
        return {key.lower() for compared in (self.condition or {}).values() for key in compared}

    @property
    def is_plain(self) -> bool:
        return (
            self.effect == "Allow"
            and self.principal in ("*", {"AWS": "*"}, {"AWS": ["*"]})
            and not self.not_action
            and {*as_sorted_list(self.action)} <= _PLAIN_ACTIONS
            and self.keys <= _PLAIN_KEYS
            and translate_condition(self.condition) == (self.condition or {})
        )


class _Policy(msgspec.Struct, rename="pascal"):
    statement: list[_Statement]


@attrs.frozen
class TranslatedBucketPolicy:
    """A policy, a sentence for each way in which it allows less than the original, and other notes."""

    text: str
    losses: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()


def translate_bucket_policy(
    text: str, bucket: str, *, has_versions: bool
) -> TranslatedBucketPolicy:
    """Translates a policy as MinIO returns it. Raises PolicyError if it does not have that form."""
    try:
        given = msgspec.json.decode(text, type=_Policy).statement
    except msgspec.MsgspecError as error:
        raise PolicyError(str(error)) from error
    is_plain = all(statement.is_plain for statement in given) and "${" not in text
    if is_plain and not _problem_of(text, bucket):
        if has_versions and _actions_of(given) & ACTIONS_OF_VERSIONS.keys():
            return TranslatedBucketPolicy(text, notes=(_NO_VERSIONS, _UNCHANGED))
        return TranslatedBucketPolicy(text, notes=(_UNCHANGED,))
    return _rewrite(given, bucket)


def _rewrite(given: list[_Statement], bucket: str) -> TranslatedBucketPolicy:
    """Returns a policy that decides only unsigned requests."""
    losses: list[str] = []
    idle: list[str] = []
    applied = [statement for statement in given if statement.is_for_everybody]
    translations = [_translate(statement, bucket, losses, idle) for statement in applied]
    statements = [statement for statement in translations if statement]
    statements.append(_for_unsigned({"Effect": "Deny", "Action": _ONLY_HERE, **_all_of(bucket)}))
    notes = [_REWRITTEN]
    if applied != given:
        notes.append(_NAMES_USERS)
    denials = [statement for statement in applied if statement.effect == "Deny"]
    if _actions_of(denials) & _NEVER_ASKED:
        notes.append(_DENIES_VERSIONS)
    notes += dict.fromkeys(idle)
    return TranslatedBucketPolicy(_document(statements), tuple(dict.fromkeys(losses)), tuple(notes))


def _actions_of(statements: list[_Statement]) -> set[str]:
    return {action for statement in statements for action in as_sorted_list(statement.action)}


def _translate(
    statement: _Statement, bucket: str, losses: list[str], idle: list[str]
) -> _Json | None:
    """Returns the statement as it must read here. If there is none, returns a wider Deny, or None for an Allow."""
    is_allow = statement.effect == "Allow"
    is_negated = bool(statement.not_action)
    named = as_sorted_list(statement.action or statement.not_action)
    if is_allow != is_negated:
        named = [action for action in named if action not in _NEVER_ASKED]
    if is_allow and not named:
        return None
    head: _Json = {"Sid": statement.sid} if statement.sid else {}
    head["Effect"] = statement.effect
    head["NotAction" if is_negated else "Action"] = with_implied_actions(named, are_exempt=False)
    resources = {"Resource": statement.resource, "NotResource": statement.not_resource}
    scope = head | {name: as_sorted_list(given) for name, given in resources.items() if given}
    if (wider := without_idle_elements(scope, idle)) is None:
        return None
    exact = _for_unsigned(wider, translate_condition(statement.condition))
    problem = _problem_of(_document([exact]), bucket)
    if keys := statement.keys & _KEYS_OF_SIGNERS:
        problem = f"an unsigned request has no {min(keys)} here"
    if not problem:
        return exact
    if is_allow:
        losses.append(f"An Allow cannot be kept ({problem}).")
        return None
    losses.append(f"A Deny loses the part that restricts it ({problem}).")
    for candidate in map(_for_unsigned, (wider, head | _all_of(bucket))):
        if not _problem_of(_document([candidate]), bucket):
            return candidate
    return _for_unsigned({"Effect": "Deny", "Action": ["s3:*"], **_all_of(bucket)})


def _for_unsigned(statement: _Json, condition: dict[str, _Json] | None = None) -> _Json:
    condition = condition or {}
    unsigned = {"Null": condition.get("Null", {}) | _UNSIGNED}
    return statement | {"Principal": "*", "Condition": condition | unsigned}


def _all_of(bucket: str) -> _Json:
    return {"Resource": [f"{ARN}{bucket}", f"{ARN}{bucket}/*"]}


def _document(statements: list[_Json]) -> str:
    return json.dumps({"Version": _VERSION, "Statement": statements}, separators=(",", ":"))


def _problem_of(text: str, bucket: str) -> str:
    try:
        validate_policy(text, (), of_bucket=bucket)
    except PolicyError as error:
        return str(error).removeprefix("statement 1: ")
    return ""
