"""Decides whether a bucket policy is public ("The meaning of 'public'", S3 User Guide).

A statement that allows something to everyone is public, unless one of its conditions is known to limit it to fixed
principals or to narrow networks.
"""

from collections.abc import Iterable
from ipaddress import IPv4Network, IPv6Network

from s3.policies.conditions import Condition
from s3.policies.language import Statement
from s3.policies.patterns import Pattern

_CALLER_KEYS = frozenset(
    {"aws:sourceip", "aws:principalarn", "aws:principalaccount", "aws:userid", "aws:username"}
)
_SHORTEST_PREFIX = {4: 8, 6: 32}  # in bits, by IP version
_UNIQUE_LOCAL = IPv6Network("fc00::/7")  # RFC 4193


def is_public(statements: Iterable[Statement]) -> bool:
    """Returns whether a bucket policy allows anything to the public."""
    return any(
        statement.allow
        and statement.principals is not None
        and statement.principals.everybody
        and not any(map(_limits_callers, statement.conditions))
        for statement in statements
    )


def _limits_callers(condition: Condition) -> bool:
    holds_without_key = condition.if_exists or condition.each == "ForAllValues"
    if condition.key not in _CALLER_KEYS or condition.is_negated or holds_without_key:
        return False
    return all(map(_is_fixed, condition.values))


def _is_fixed(value: object) -> bool:
    if isinstance(value, IPv6Network) and value.subnet_of(_UNIQUE_LOCAL):
        return True
    if isinstance(value, IPv4Network | IPv6Network):
        return value.prefixlen >= _SHORTEST_PREFIX[value.version]
    return isinstance(value, Pattern) and value.is_literal
