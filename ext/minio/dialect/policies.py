"""Translates the bucket policy of an application for MinIO, where it binds only unsigned requests.

Applications deny everybody the listing of a public bucket, and go on listing it themselves. So a Deny of listing spares
signed requests. Every other Deny binds them, and also covers versions, as it does on MinIO.

The stored policy says so itself, and is thus enforced alike by all nodes, with or without the extension. Unlike the
translation of a migration, this one can be undone for GetBucketPolicy. Clients compare what they read with what they
wrote, and `mc anonymous set none` removes only the statements that it recognizes. Resources such as BUCKET* cannot be
restored from their translation, so a policy that has them carries its original.
"""

import json
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Any

from cluster.base.strict_json import refuse_duplicates
from ext.minio.dialect.answers import with_dialect_handler
from ext.minio.originals import encode_with_original, find_original, without_original
from ext.minio.translation import as_sorted_list, with_implied_actions
from s3.buckets.settings import settings_of
from s3.ops.bucket_policy import (
    delete_bucket_policy,
    get_bucket_policy,
    read_bucket_policy,
    write_bucket_policy,
)
from s3.policies.conditions import PolicyError
from s3.policies.language import ARN, Statement, parse_policy
from s3.protocol.messages import Response
from s3.request import Context, Need, S3Request, find_bucket

_Json = dict[str, Any]
_SIGNER = "aws:PrincipalAccount"  # a key that only signed requests have
_FOR_VERSIONS = "MinioDenyCoversVersions"  # the Sid of the statements that are added
# A policy that tests such a key is meant for signed requests.
_KEYS_OF_SIGNERS = (
    "aws:principal",
    "aws:userid",
    "aws:username",
    "jwt:",
    "ldap:",
    "s3:authtype",
    "s3:signature",
)
_FIELDS = {
    name.lower(): name
    for name in (
        "Version",
        "Id",
        "Statement",
        "Sid",
        "Effect",
        "Principal",
        "Action",
        "NotAction",
        "Resource",
        "Condition",
    )
}


async def _put_policy(context: Context, request: S3Request) -> Response:
    text = await read_bucket_policy(request)
    given = None if request.is_from_storectl else _decode(text)
    if given is None:
        return await write_bucket_policy(context, request, text)
    document = _within_bucket(given, request.bucket)
    if not document["Statement"]:
        await request.access.require([Need("s3:DeleteBucketPolicy", request.bucket)])
        return await delete_bucket_policy(context, request)
    # Tools read a policy, add to it, and write it back. That must not lift a Deny from signed requests.
    former = settings_of(await find_bucket(request)).policy
    former_denials = _denials_of_signed_listings(former, request.bucket)
    new_denials = _denials_of_signed_listings(_encode(document), request.bucket)
    spares_listings = former_denials.isdisjoint(new_denials)
    stored = _translate(document, request.bucket, spares_listings=spares_listings)
    if document != given:
        text = encode_with_original(stored, given)
    elif stored != json.loads(text):
        text = _encode(stored)
    return await write_bucket_policy(context, request, text)


async def _get_policy(context: Context, request: S3Request) -> Response:
    response = await get_bucket_policy(context, request)
    assert isinstance(response.body, bytes)
    stored = None if request.is_from_storectl else _decode(response.body.decode())
    if stored is None:
        return response
    document = _undo_translation(stored, request.bucket)
    original = find_original(document, partial(_within_bucket, bucket=request.bucket))
    shown = original or without_original(document)
    if shown != stored:
        response.body = _encode(shown).encode()
    return response


def _undo_translation(stored: _Json, bucket: str) -> _Json:
    """Undoes `_translate`, but only if writing the result back would restore the stored policy.

    Any Deny other than one of listing keeps its condition, so that a reader sees whom it spares.
    """
    given = [
        _without_condition(statement) if _may_be_limited(statement) else statement
        for statement in stored["Statement"]
        if statement.get("Sid") != _FOR_VERSIONS
    ]
    undone = stored | {"Statement": given}
    translations = (_translate(undone, bucket, spares_listings=spares) for spares in (True, False))
    return undone if stored in translations else stored


def _decode(text: str) -> _Json | None:
    """Returns a policy with the names of fields that AWS demands, or None unless it has a list of statements."""
    try:
        document = json.loads(text, object_pairs_hook=_respell_fields)
    except ValueError, RecursionError:
        return None
    return document if _has_statements(document) else None


def _has_statements(document: object) -> bool:
    match document:
        case {"Statement": list(statements)}:
            return all(isinstance(statement, dict) for statement in statements)
    return False


def _respell_fields(pairs: list[tuple[str, Any]]) -> _Json:
    """MinIO ignores the case of field names, whereas AWS does not."""
    return refuse_duplicates([(_FIELDS.get(name.lower(), name), value) for name, value in pairs])


def _within_bucket(document: _Json, bucket: str) -> _Json:
    """Returns a policy with the resources that AWS demands. Raises PolicyError if it is malformed."""
    if not _has_statements(document):
        raise PolicyError("Statement must be a list of statements")
    statements = [_with_own_resources(statement, bucket) for statement in document["Statement"]]
    return document | {"Statement": statements}


def _with_own_resources(statement: _Json, bucket: str) -> _Json:
    given = statement.get("Resource")
    own = ARN + bucket
    resources = given if isinstance(given, list) else [given]
    others = [resource for resource in resources if resource not in (f"{ARN}*", f"{own}*")]
    if len(others) == len(resources):
        return statement
    return statement | {"Resource": [*others, own, f"{own}/*"]}


def _denials_of_signed_listings(text: str, bucket: str) -> set[frozenset[str]]:
    """Returns the actions and resources of each Deny of listing that applies to everybody, whether or not they sign."""
    try:
        statements = parse_policy(text, of_bucket=bucket) if text else ()
    except PolicyError:
        return set()
    return {
        frozenset(pattern.text for pattern in (*statement.actions, *statement.resources))
        for statement in statements
        if _denies_only_listings(statement) and not _tests_caller(statement)
    }


def _tests_caller(statement: Statement) -> bool:
    principals = statement.principals
    if not (principals and principals.everybody) or principals.excluded:
        return True
    return any(condition.key.startswith(_KEYS_OF_SIGNERS) for condition in statement.conditions)


def _denies_only_listings(statement: Statement) -> bool:
    if statement.allow or statement.not_action:
        return False
    return _are_listings(pattern.text for pattern in statement.actions)


def _are_listings(actions: Iterable[str]) -> bool:
    return all(action.lower().startswith("s3:list") for action in actions)


def _may_be_limited(statement: _Json) -> bool:
    """Returns whether a valid statement is an Allow, or a Deny of nothing but listings."""
    if statement["Effect"] == "Allow":
        return True
    return "Action" in statement and _are_listings(as_sorted_list(statement["Action"]))


def _translate(document: _Json, bucket: str, *, spares_listings: bool) -> _Json:
    """Translates a policy that was written for MinIO. Returns any other policy unchanged.

    If a Deny spares signed callers, so do the Allows, which would otherwise give them what that Deny withholds.
    """
    statements = document["Statement"]
    try:
        parse_policy(_encode(document), of_bucket=bucket)
    except PolicyError:
        return document
    unlimited = [
        statement if statement["Effect"] == "Allow" else _without_condition(statement)
        for statement in statements
    ]
    as_on_minio = parse_policy(_encode(document | {"Statement": unlimited}), of_bucket=bucket)
    if not _is_for_minio(as_on_minio):
        return document
    statements = [*statements, *_denials_of_versions(statements)]
    has_limited_denial = any(map(_has_condition, statements))
    denies_listings = any(map(_denies_only_listings, as_on_minio))
    if has_limited_denial or (spares_listings and denies_listings):
        statements = [
            _limit(statement, spares_listings=spares_listings) for statement in statements
        ]
    return document | {"Statement": statements}


def _limit(statement: _Json, *, spares_listings: bool) -> _Json:
    is_allow = statement["Effect"] == "Allow"
    if is_allow or (spares_listings and _may_be_limited(statement)):
        return _with_condition(statement)
    return statement


def _denials_of_versions(statements: Sequence[_Json]) -> Iterator[_Json]:
    """Yields the statements that are missing for each Deny to cover versions."""
    for statement in statements:
        named = as_sorted_list(statement.get("Action"))
        actions = with_implied_actions(named, are_exempt=False)
        wider = statement | {"Sid": _FOR_VERSIONS, "Action": actions}
        if statement["Effect"] == "Deny" and actions != named and wider not in statements:
            yield wider


def _is_for_minio(statements: Sequence[Statement]) -> bool:
    """Returns whether a policy has a Deny, and tells no callers apart, and either opens its bucket or closes it to all.

    Other policies that only deny, such as one that demands HTTPS, have no effect on MinIO, and are meant as in AWS.
    """
    if any(map(_tests_caller, statements)):
        return False
    denials = [statement for statement in statements if not statement.allow]
    also_allows = 0 < len(denials) < len(statements)
    return also_allows or any(map(_closes_bucket, denials))


def _closes_bucket(denial: Statement) -> bool:
    denies_reads = denial.names("s3:GetObject") or denial.names("s3:ListBucket")
    return denies_reads and not denial.conditions


def _has_condition(statement: _Json) -> bool:
    tested_keys: _Json = statement.get("Condition", {}).get("Null", {})
    return tested_keys.get(_SIGNER) == "true"


def _with_condition(statement: _Json) -> _Json:
    condition = statement.get("Condition", {})
    return statement | {
        "Condition": condition | {"Null": condition.get("Null", {}) | {_SIGNER: "true"}}
    }


def _without_condition(statement: _Json) -> _Json:
    if not _has_condition(statement):
        return statement
    result = dict(statement)
    condition = dict(result.pop("Condition", {}))
    others = {key: value for key, value in condition.pop("Null", {}).items() if key != _SIGNER}
    if others:
        condition["Null"] = others
    return result | {"Condition": condition} if condition else result


def _encode(document: _Json) -> str:
    return json.dumps(document, separators=(",", ":"))


MINIO_BUCKET_POLICIES = (
    with_dialect_handler("GetBucketPolicy", _get_policy),
    with_dialect_handler("PutBucketPolicy", _put_policy),
)
