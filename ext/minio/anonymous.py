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
    grants = {one for one in grants if one.resource != f"{whole}/{prefix}*"}
    grants.discard(_Grant(whole, _LIST, prefix))
    if not any(one.action == _PUT for one in grants if one.resource != whole):
        grants.discard(_Grant(whole, _LIST_UPLOADS))
    if not prefix and all(one.resource == whole for one in grants):
        grants = {one for one in grants if one.prefix}
    if grants == {_Grant(whole, _LOCATE)}:
        grants.clear()
    statements = [*others, *_join(grants | _grants_of(bucket, prefix, mode))]
    return {"Version": "2012-10-17", **policy, "Statement": statements} if statements else {}


def find_anonymous_mode(policy: _Json, bucket: str, prefix: str) -> str:
    """Returns the mode of a prefix or of the whole bucket, or "custom" if the policy has only other rules."""
    grants = _split(policy)[0]
    for mode in ("public", "download", "upload"):
        if any(_grants_of(bucket, one, mode) <= grants for one in (prefix, "")):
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
    for one in _listed(policy.get("Statement", [])):
        condition = one.get("Condition") or {}
        prefixes = condition.get("StringEquals", {}).get("s3:prefix", "")
        is_listing = condition == {"StringEquals": {"s3:prefix": prefixes}} and all(
            text and isinstance(text, str) for text in _listed(prefixes)
        )
        is_public = one["Effect"] == "Allow" and one.get("Principal") in (
            "*",
            {"AWS": "*"},
            {"AWS": ["*"]},
        )
        if is_public and {"Action", "Resource"} <= one.keys() and (is_listing or not condition):
            parts = map(_listed, (one["Resource"], one["Action"], prefixes))
            grants |= {_Grant(*each) for each in itertools.product(*parts)}
        else:
            others.append(one)
    return grants, others


def _join(grants: set[_Grant]) -> list[_Json]:
    actions = defaultdict(list)
    for one in sorted(grants):
        actions[one.resource, one.prefix].append(one.action)
    return [
        {"Effect": "Allow", "Principal": {"AWS": ["*"]}, "Action": listed, "Resource": [resource]}
        | ({"Condition": {"StringEquals": {"s3:prefix": [prefix]}}} if prefix else {})
        for (resource, prefix), listed in actions.items()
    ]


def _listed(value: Any) -> list[Any]:
    return value if isinstance(value, list) else [value]
