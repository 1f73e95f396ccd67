"""Recognizes the values and variables in a policy that no request can match.

The checks are incomplete: a name that nobody has today may be given to somebody tomorrow. They look only at the form
that the values of a condition key have.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from ipaddress import IPv6Network

from s3.policies.acl import CANNED
from s3.policies.conditions import Condition
from s3.policies.language import CLAIM, CONDITION_KEYS, LDAP_KEYS
from s3.policies.patterns import Pattern
from s3.policies.principals import IAM_ARN, WEB_IDENTITY

_BOOLEANS = frozenset(
    {
        "aws:principalisawsservice",
        "aws:securetransport",
        "aws:viaawsservice",
        "s3:objectcreationoperation",
    }
)
_NUMBERS = frozenset(
    {
        "aws:epochtime",
        "s3:max-keys",
        "s3:object-lock-remaining-retention-days",
        "s3:signatureage",
        "s3:tlsversion",
    }
)
# The keys that each family of operators can read. Tags and claims may hold anything.
_KEYS_BY_OPERATOR = {
    "Binary": frozenset[str](),
    "Bool": _BOOLEANS,
    "Date": {"aws:currenttime", "aws:epochtime", "s3:object-lock-retain-until-date"},
    "IpAddress": {"aws:sourceip"},
    "Numeric": _NUMBERS,
}
_CHOICES: Mapping[str, tuple[str, ...]] = {
    **dict.fromkeys(_BOOLEANS, ("true", "false")),
    "aws:principaltype": ("Account", "Anonymous", "AssumedRole", "User"),
    "s3:authtype": ("POST", "REST-HEADER", "REST-QUERY-STRING"),
    "s3:object-lock-legal-hold": ("ON", "OFF"),
    "s3:object-lock-mode": ("COMPLIANCE", "GOVERNANCE"),
    "s3:signatureversion": ("AWS", "AWS4-HMAC-SHA256"),
    "s3:x-amz-acl": tuple(sorted({*CANNED, "log-delivery-write"})),
    "s3:x-amz-metadata-directive": ("COPY", "REPLACE"),
    "s3:x-amz-server-side-encryption": ("AES256", "aws:kms", "aws:kms:dsse"),
    "s3:x-amz-server-side-encryption-customer-algorithm": ("AES256",),
}
_ARN_FORM = (
    f"{IAM_ARN}ACCOUNT:root, :user/NAME or :role/NAME, without a path or the name of a session"
)
_DN_FORM = (
    "a whole distinguished name such as cn=staff,dc=example,dc=com, without spaces after commas"
)
_ID_FORM = "the id that `storectl user list --json` or `storectl role list --json` shows"
# For each key: what a whole value looks like, what no pattern for it can contain, and a description.
_FORMS: Mapping[str, tuple[str, str, str]] = {
    "aws:principalaccount": (r"[^*?/]+", r"/", "the name of an account"),
    "aws:principalarn": (
        IAM_ARN + r"[^:*?]+:(root|(user|role)/[^/*?]+)",
        r"/.*/|:sts:|:\d{12}:|(assumed-role|federated-user|:group)/|^(?!arn|[*?])",
        _ARN_FORM,
    ),
    "aws:sourceip": (r"[0-9a-f.:]+", r"/", "one address (IpAddress compares it with networks)"),
    "aws:userid": (r"root|[^*?]+:[0-9a-f]+", r"^(AIDA|AROA)\w{8}|:[0-9a-f]{32}:", _ID_FORM),
    "aws:username": (r"[\w.+=@-]+|(ldap|role):[^*]+", r"/", "the name of a user"),
    "ldap:groups": (r"[^*=]+=[^*]+", r"(?<!\\), ", _DN_FORM),
    "ldap:user": (r"[^*=]+=[^*]+", r"(?<!\\), ", _DN_FORM),
    "ldap:username": (r"[^*]+", r"^ldap:", "a person's name in the directory"),
    "s3:x-amz-copy-source": (r"[^/:]+/.+", r"^(arn|s3):", "BUCKET/KEY"),
    "s3:x-amz-storage-class": (r"[^a-z*]+", r"[a-z]", "a name in capitals, such as STANDARD"),
}
_LISTS = frozenset({"ldap:groups", f"{CLAIM}groups", "s3:requestobjecttagkeys"})


def impossible_values(condition: Condition, is_key: Callable[[str], bool]) -> Iterator[str]:
    """Yields a reason for each value of a condition that no request can match. `is_key` knows the condition keys."""
    key = condition.key
    if not condition.values:
        yield f"{key} is compared with an empty list"
    for family, keys in _KEYS_BY_OPERATOR.items():
        if condition.operator.startswith(family) and key in (CONDITION_KEYS | LDAP_KEYS) - keys:
            yield f"an operator of the type {family} cannot read {key}: use one that fits its values"
    for value in condition.values:
        if isinstance(value, IPv6Network) and value.network_address.ipv4_mapped:
            yield f"{key} is never in {value}: write it as an IPv4 network"
        elif isinstance(value, Pattern) and value.variables:
            yield from impossible_variables(value, is_key)
        elif isinstance(value, Pattern) and (form := _missed_form(key, value)):
            hint = ". Wildcards need StringLike" if "*" in (value.literal or "") else ""
            yield f"{key} never matches {value.text!r}, because it is {form}{hint}"


def impossible_variables(pattern: Pattern, is_key: Callable[[str], bool]) -> Iterator[str]:
    """Yields a reason for each variable of a pattern that cannot be relied on to have a value."""
    for key in pattern.variables:
        if not is_key(key):
            yield f"the variable ${{{key}}} is not supported"
        elif key in _LISTS:
            yield f"{key} has several values, so it cannot be a variable: test it in a Condition"


def _missed_form(key: str, pattern: Pattern) -> str:
    """Describes the values of a key if the pattern matches none of them, and otherwise returns ""."""
    if key in _CHOICES:
        choices = _CHOICES[key]
        return "" if any(map(pattern.matches, choices)) else f"one of {', '.join(choices)}"
    if key not in _FORMS or WEB_IDENTITY in pattern.text:  # a provider's subject can be any text
        return ""
    whole, never, description = _FORMS[key]
    text = pattern.literal or pattern.text
    if key == "s3:x-amz-storage-class" and pattern.matches(text.upper()):
        text = text.upper()  # the operator may ignore the case
    is_possible = re.fullmatch(whole, text) if pattern.is_literal else not re.search(never, text)
    return "" if is_possible else description
