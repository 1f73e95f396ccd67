"""Converts the parsed arguments of a request to the values of condition keys.

These functions take the values that the operation uses, never raw headers or parameters, so all equivalent forms of a
request give the same values. As in AWS, an argument that the client omits has no value, whatever its default is.
"""

from collections.abc import Mapping, Sequence

from cluster.objects.model import Absent, ETagIn, Precondition, Present
from s3.authorization.facts import RETAIN_UNTIL
from s3.encryption.segments import AES256, CUSTOMER, Encryption
from s3.objects.lock import date_text
from s3.policies.acl import Acl, canned_name, grant_headers
from s3.policies.language import REQUEST_TAG
from s3.request import Need


def tag_arguments(tags: Mapping[str, str]) -> dict[str, str]:
    """Returns the condition keys for the tags that a request sets."""
    return {REQUEST_TAG + key: value for key, value in tags.items()}


def acl_arguments(acl: Acl, canned: str | None, account: str) -> dict[str, str]:
    """Returns the condition keys for an ACL, both as grants and as a canned ACL, in whichever form it was sent.

    `canned` is the canned ACL that the request named, if any, and `account` is the caller's account.
    """
    arguments = {f"s3:{header}": grantees for header, grantees in grant_headers(acl).items()}
    if name := canned or canned_name(acl, account):
        arguments["s3:x-amz-acl"] = name
    return arguments


def retention_arguments(mode: str, until_ms: int) -> dict[str, str]:
    """Returns the condition keys for a retention. An empty mode means that there is no retention."""
    return {"s3:object-lock-mode": mode, RETAIN_UNTIL: date_text(until_ms)} if mode else {}


def hold_arguments(*, is_on: bool) -> dict[str, str]:
    """Returns the condition key for a legal hold."""
    return {"s3:object-lock-legal-hold": "ON" if is_on else "OFF"}


def encryption_arguments(encryption: Encryption) -> dict[str, str]:
    """Returns the condition keys for the requested encryption. A KMS key is always given by its plain name."""
    key = "s3:x-amz-server-side-encryption"
    if encryption.algorithm == CUSTOMER:
        return {f"{key}-customer-algorithm": AES256}
    arguments = {key: encryption.algorithm, f"{key}-aws-kms-key-id": encryption.master}
    return {name: value for name, value in arguments.items() if value}


def condition_arguments(expect: Sequence[Precondition]) -> dict[str, str]:
    """Returns the condition keys for the preconditions of a write.

    Only the forms that AWS accepts produce a value. Policies written for AWS rely on the other forms being refused:
    they assume that any If-None-Match prevents an overwrite.
    """
    arguments = {}
    for condition in expect:
        match condition:
            case Absent():
                arguments["s3:if-none-match"] = "*"
            case ETagIn(etags=(etag,)):
                arguments["s3:if-match"] = etag
    return arguments


def condition_needs(target: Need, expect: Sequence[Precondition]) -> list[Need]:
    """Returns the permission to read the target if the outcome of a conditional write reveals something about it.

    As in AWS, `If-None-Match: *` does not require that permission.
    """
    if all(isinstance(condition, Absent) for condition in expect):
        return []
    return [target.reading()]


def deletion_needs(target: Need, expect: Sequence[Precondition]) -> list[Need]:
    """Returns the permissions for a deletion. As in AWS, `If-Match: *` does not require the permission to read."""
    others = [condition for condition in expect if not isinstance(condition, Present)]
    has_wildcard = len(others) < len(expect)
    arguments = {"s3:if-match": "*"} if has_wildcard else condition_arguments(expect)
    return [target.given(arguments), *condition_needs(target, others)]
