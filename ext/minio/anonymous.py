"""Expresses the modes of `mc anonymous set` as bucket policies. Pure."""

import itertools
from collections import defaultdict
from collections.abc import Mapping
from typing import Any, NamedTuple

_Json = dict[str, Any]
_ARN = "arn:aws:s3:::"
_LOCATE = "s3:GetBucketLocation"
_LIST = "s3:ListBucket"
_LIST_UPLOADS = "s3:ListBucketMultipartUploads"
_GET = "s3:GetObject"
_PUT = "s3:PutObject"
_WRITE = ("s3:AbortMultipartUpload", "s3:DeleteObject", "s3:ListMultipartUploadParts", _PUT)
_EVERYBODY = ("*", {"AWS": "*"}, {"AWS": ["*"]})
# The actions on objects that each mode allows to everybody.
ANONYMOUS_MODES: Mapping[str, tuple[str, ...]] = {
    "none": (),
    "private": (),
    "download": (_GET,),
    "upload": _WRITE,
    "public": (_GET, *_WRITE),
}


class _Grant(NamedTuple):
    """An action that everybody may take. With `prefix`, it is a listing of only that prefix."""

    resource: str
    action: str
    prefix: str = ""


def with_anonymous_mode(policy: _Json, bucket: str, prefix: str, mode: str) -> _Json:
    """Returns the policy with this mode for a prefix, and everything else as it was. No policy is an empty dict."""
    grants, others = _split(policy)
    whole = _ARN + bucket
    grants = {grant for grant in grants if grant.resource != f"{whole}/{prefix}*"}
    grants.discard(_Grant(whole, _LIST, prefix))
    if not any(grant.action == _PUT for grant in grants if grant.resource != whole):
        grants.discard(_Grant(whole, _LIST_UPLOADS))
    if not prefix and all(grant.resource == whole for grant in grants):
        grants = {grant for grant in grants if grant.prefix}
    if grants == {_Grant(whole, _LOCATE)}:
        grants.clear()
    statements = [*others, *_join(grants | _grants_of(bucket, prefix, mode))]
    return {"Version": "2012-10-17", **policy, "Statement": statements} if statements else {}


def find_anonymous_mode(policy: _Json, bucket: str, prefix: str) -> str:
    """Returns the mode of a prefix or of the whole bucket, or "custom" if the policy has only other rules."""
    grants, _ = _split(policy)
    for mode in ("public", "download", "upload"):
        if any(_grants_of(bucket, scope, mode) <= grants for scope in (prefix, "")):
            return mode
    return "custom" if policy else "private"


def _grants_of(bucket: str, prefix: str, mode: str) -> set[_Grant]:
    whole = _ARN + bucket
    actions = ANONYMOUS_MODES[mode]
    grants = {_Grant(f"{whole}/{prefix}*", action) for action in actions}
    if _GET in actions:
        grants |= {_Grant(whole, _LOCATE), _Grant(whole, _LIST, prefix)}
    if _PUT in actions:
        grants |= {_Grant(whole, _LOCATE), _Grant(whole, _LIST_UPLOADS)}
    return grants


def _split(policy: _Json) -> tuple[set[_Grant], list[_Json]]:
    """Returns the statements that can be expressed as grants in that form, and the others as they are."""
    grants = set()
    others = []
    for statement in _listed(policy.get("Statement", [])):
        condition = statement.get("Condition") or {}
        prefixes = condition.get("StringEquals", {}).get("s3:prefix", "")
        is_listing = condition == {"StringEquals": {"s3:prefix": prefixes}} and all(
            text and isinstance(text, str) for text in _listed(prefixes)
        )
        is_public = statement["Effect"] == "Allow" and statement.get("Principal") in _EVERYBODY
        if (
            is_public
            and {"Action", "Resource"} <= statement.keys()
            and (is_listing or not condition)
        ):
            parts = map(_listed, (statement["Resource"], statement["Action"], prefixes))
            grants |= {_Grant(*fields) for fields in itertools.product(*parts)}
        else:
            others.append(statement)
    return grants, others


def _join(grants: set[_Grant]) -> list[_Json]:
    actions = defaultdict(list)
    for grant in sorted(grants):
        actions[grant.resource, grant.prefix].append(grant.action)
    statements = []
    for (resource, prefix), listed in actions.items():
        statement: _Json = {
            "Effect": "Allow",
            "Principal": {"AWS": ["*"]},
            "Action": listed,
            "Resource": [resource],
        }
        if prefix:
            statement["Condition"] = {"StringEquals": {"s3:prefix": [prefix]}}
        statements.append(statement)
    return statements


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
