"""Checks a form against its POST policy, which says what a browser may upload and until when.

The conditions apply to the fields as sent, after ${filename} has been substituted. Every field must be covered by a
condition. Sources: "Creating a POST policy" (Version 4) and "Browser-based uploads using POST" (Version 2), S3 API
Reference.
"""

import base64
import binascii
import json
import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import msgspec

from s3.errors import S3Error
from s3.protocol.dates import parse_date

_EXEMPT_FIELDS = frozenset({"policy", "file", "x-amz-signature", "signature", "awsaccesskeyid"})
_IGNORED = "x-ignore-"
# ISO 8601 in UTC. Python's parser alone also accepts other separators, other zones, and dates without a time.
_EXPIRATION = re.compile(r"\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d(\.\d+)?(Z|\+00:?00)", re.ASCII)


class SizeRange(msgspec.Struct, frozen=True):
    """The sizes in bytes that a file may have."""

    least: int = 0
    most: int | None = None


def check_policy(encoded: str, fields: Mapping[str, str], now: float) -> SizeRange:
    """Checks a form's fields, keyed by lower-case name, against its base64-encoded policy.

    Returns the allowed size of the file. Raises S3Error if the policy is malformed, has expired or is violated.
    """
    document = _parse(encoded)
    if _expiration(document) < now:
        raise _failure("Policy expired.")
    conditions = document.get("conditions")
    if not isinstance(conditions, list):
        raise _malformed("Policy missing conditions.")
    sizes = SizeRange()
    named = set[str]()
    for condition in conditions:
        match condition:
            case [str(operator), first, last] if operator.lower() == "content-length-range":
                least = _size(first)
                most = _size(last)
                if not 0 <= least <= most:
                    raise _malformed("Invalid content-length-range.")
                upper = most if sizes.most is None else min(most, sizes.most)
                sizes = SizeRange(max(least, sizes.least), upper)
            case [str(operator), str(name), str(wanted)] if name.startswith("$"):
                _check(operator.lower(), name[1:].lower(), wanted, fields, condition)
                named.add(name[1:].lower())
            case dict() if _has_only_texts(condition):
                for name, wanted in condition.items():
                    _check("eq", name.lower(), wanted, fields, condition)
                    named.add(name.lower())
            case _:
                raise _malformed(f"Invalid condition: {json.dumps(condition)}")
    covered = named | _EXEMPT_FIELDS
    extra = [name for name in fields if name not in covered and not name.startswith(_IGNORED)]
    if extra:
        raise _failure(f"Extra input fields: {', '.join(sorted(extra))}")
    return sizes


def _parse(encoded: str) -> dict[str, Any]:
    try:
        document = json.loads(base64.b64decode(encoded, validate=True))
    except binascii.Error, ValueError, RecursionError:
        raise _malformed("Invalid JSON.") from None
    if not isinstance(document, dict):
        raise _malformed("Invalid JSON.")
    return document


def _has_only_texts(condition: Mapping[str, object]) -> bool:
    return bool(condition) and all(isinstance(value, str) for value in condition.values())


def _size(value: object) -> int:
    """Returns a limit of content-length-range, which may also be written as "1024" or 1024.0."""
    match value:
        case int():
            return value
        case float() if value.is_integer():
            return int(value)
        case str() if re.fullmatch("[0-9]{1,19}", value):
            return int(value)
    raise _malformed("Invalid content-length-range.")


def _expiration(document: Mapping[str, Any]) -> float:
    text = document.get("expiration")
    if not isinstance(text, str):
        raise _malformed("Policy missing expiration.")
    if _EXPIRATION.fullmatch(text):
        with suppress(ValueError):
            return parse_date(text)
    raise _malformed(f"Invalid 'expiration' value: '{text}'")


def _check(
    operator: str, name: str, wanted: str, fields: Mapping[str, str], condition: object
) -> None:
    value = fields.get(name, "")
    if operator not in {"eq", "starts-with"}:
        raise _malformed(f"Invalid condition: {json.dumps(condition)}")
    if operator == "eq":
        holds = value == wanted
    elif name == "content-type":  # may be a list, of which browsers use the last item
        holds = all(member.strip().startswith(wanted) for member in value.split(","))
    else:
        holds = value.startswith(wanted)
    if not holds:
        raise _failure(f"Policy Condition failed: {json.dumps(condition)}")


def _malformed(why: str) -> S3Error:
    return S3Error("InvalidPolicyDocument", f"Invalid Policy: {why}")


def _failure(why: str) -> S3Error:
    return S3Error("AccessDenied", f"Invalid according to Policy: {why}")
