"""The conditions of AWS's policy language ("IAM JSON policy elements: Condition operators", IAM User Guide).

A condition compares a fact, which is the request's value of a condition key such as aws:SourceIp, with the values in
the policy. If the request has no such value, the condition does not hold, unless it is negated (StringNotEquals) or its
operator ends in IfExists. If it has several, one that matches is enough, and a negated operator holds only if none
matches. With ForAllValues or ForAnyValue, the operator is applied to each value, including its negation.

The values in the policy are parsed once, with the policy. A fact is parsed once for each condition.
"""

import operator
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from ipaddress import IPv4Address, IPv6Address, ip_address, ip_network
from typing import Any

import msgspec

from s3.policies.patterns import Facts, Pattern, UnknownFactError, compile_pattern
from s3.protocol.dates import parse_date


class PolicyError(Exception):
    """A policy is invalid or unsupported. The message says where and why."""


class _Operator(msgspec.Struct, frozen=True):
    """A condition operator. Both parsers raise ValueError."""

    parse_value: Callable[[str], Any]  # a value of the policy
    parse_fact: Callable[[str], Any]
    # Compares the fact with a value. It is None if the values are Patterns.
    test: Callable[[Any, Any], bool] | None


def _seconds(text: str) -> float:
    if re.fullmatch(r"[0-9]{1,12}(\.[0-9]{1,9})?", text):
        return float(text)
    return parse_date(text)


def _address(text: str) -> IPv4Address | IPv6Address:
    address = ip_address(text)
    return (address.ipv4_mapped or address) if isinstance(address, IPv6Address) else address


def _boolean(text: str) -> bool:
    if text.lower() not in {"true", "false"}:
        raise ValueError(text)
    return text.lower() == "true"


_ORDERINGS: Mapping[str, Callable[[float, float], bool]] = {
    "Equals": operator.eq,
    "LessThan": operator.lt,
    "LessThanEquals": operator.le,
    "GreaterThan": operator.gt,
    "GreaterThanEquals": operator.ge,
}
_exact = partial(compile_pattern, wildcards=False)
_LIKE = _Operator(compile_pattern, str, None)
_OPERATORS: Mapping[str, _Operator] = {
    "StringEquals": _Operator(_exact, str, None),
    "StringEqualsIgnoreCase": _Operator(partial(_exact, ignore_case=True), str, None),
    "StringLike": _LIKE,
    "ArnEquals": _LIKE,
    "ArnLike": _LIKE,
    "BinaryEquals": _Operator(str, str, operator.eq),
    "Bool": _Operator(_boolean, _boolean, operator.eq),
    "Null": _Operator(_boolean, _boolean, operator.eq),
    "IpAddress": _Operator(
        partial(ip_network, strict=False), _address, lambda address, network: address in network
    ),
    **{f"Numeric{name}": _Operator(float, float, test) for name, test in _ORDERINGS.items()},
    **{f"Date{name}": _Operator(_seconds, _seconds, test) for name, test in _ORDERINGS.items()},
}
_NEGATED = {
    "StringNotEquals": "StringEquals",
    "StringNotEqualsIgnoreCase": "StringEqualsIgnoreCase",
    "StringNotLike": "StringLike",
    "ArnNotEquals": "ArnEquals",
    "ArnNotLike": "ArnLike",
    "NotIpAddress": "IpAddress",
    "NumericNotEquals": "NumericEquals",
    "DateNotEquals": "DateEquals",
}
# While a clock is in doubt, the keys of the present have its latest possible value, and these have the earliest.
EARLIEST_KEYS = {key: f"earliest {key}" for key in ("aws:currenttime", "aws:epochtime")}
_PARSING_COST = 4  # of parsing a fact, in the unit of Pattern.cost


class Condition(msgspec.Struct, frozen=True):
    """A comparison of the values of one condition key with those in the policy."""

    operator: str  # without its prefix and suffix, and never negated
    key: str  # in lower case
    values: tuple[Any, ...]  # parsed: patterns, networks, numbers or booleans
    is_negated: bool = False
    if_exists: bool = False
    each: str = ""  # "ForAllValues" or "ForAnyValue", for keys with several values
    literals: frozenset[str] | None = None  # the values, if all are patterns that match one text
    lookalikes: tuple[str, ...] = ()  # distinguished names as written, which now match other names

    @property
    def cost(self) -> int:
        """An upper estimate of the time of `holds`, in the unit of Pattern.cost."""
        return _PARSING_COST + sum(
            value.cost for value in self.values if isinstance(value, Pattern)
        )

    def cost_for_list(self, weight: int) -> int:
        """Like `cost`, for a key whose values take `weight` times as long to match as one long text."""
        if weight == 1 or self.literals is not None or self.operator == "Null":
            return self.cost
        return weight * max(self.cost, _PARSING_COST + len(self.values))

    def holds(self, facts: Facts) -> bool:
        """Returns whether the condition holds for a request."""
        actual = facts.get(self.key)
        if self.operator == "Null":
            return (not actual) in self.values
        if not actual:
            return (
                self.if_exists or self.each == "ForAllValues" or (self.is_negated and not self.each)
            )
        # "Some value differs" is "not all values match", and "all values differ" is "not any value matches".
        needs_all = self.each == ("ForAnyValue" if self.is_negated else "ForAllValues")
        return self._match_values(actual, facts, needs_all=needs_all) is not self.is_negated

    def applies(self, facts: Facts, *, allow: bool) -> bool:
        """Like `holds`. In an Allow it must hold at both bounds of the present, and in a Deny at either."""
        holds = self.holds(facts)
        earliest_key = EARLIEST_KEYS.get(self.key)
        if earliest_key is None or holds is not allow or not facts.get(earliest_key):
            return holds
        return msgspec.structs.replace(self, key=earliest_key).holds(facts)

    def _match_values(self, actual: Sequence[str], facts: Facts, *, needs_all: bool) -> bool:
        if self.literals is None:
            matches = (self._matches(text, facts) for text in actual)
            return all(matches) if needs_all else any(matches)
        texts = map(str.casefold, actual) if self.operator == "StringEqualsIgnoreCase" else actual
        return self.literals.issuperset(texts) if needs_all else not self.literals.isdisjoint(texts)

    def _matches(self, text: str, facts: Facts) -> bool:
        comparison = _OPERATORS[self.operator]
        if comparison.test is None:
            return any(pattern.matches(text, facts) for pattern in self.values)
        try:
            fact = comparison.parse_fact(text)
        except ValueError:
            return False
        return any(comparison.test(fact, value) for value in self.values)


def all_hold(conditions: Sequence[Condition], facts: Facts, *, allow: bool) -> bool:
    """Returns whether all conditions apply. Raises UnknownFactError only if that depends on an unknown fact."""
    unknown = None
    for condition in conditions:
        try:
            if not condition.applies(facts, allow=allow):
                return False
        except UnknownFactError as error:
            unknown = error.args
    if unknown is not None:
        raise UnknownFactError(*unknown)
    return True


def parse_condition(name: str, key: str, texts: list[str]) -> Condition:
    """Parses one comparison: the operator's name, the key in lower case, and the values. Raises PolicyError."""
    each, colon, without_prefix = name.rpartition(":")
    without_suffix = without_prefix.removesuffix("IfExists")
    plain = _NEGATED.get(without_suffix, without_suffix)
    if plain not in _OPERATORS or (colon and each not in {"ForAllValues", "ForAnyValue"}):
        raise PolicyError(f"condition operator {name} is not supported")
    values = []
    for text in texts:
        try:
            values.append(_OPERATORS[plain].parse_value(text))
        except ValueError:
            raise PolicyError(f"{name} cannot compare {key} with {text!r}") from None
    are_literal = all(isinstance(value, Pattern) and value.is_literal for value in values)
    literals = frozenset(value.literal for value in values) if are_literal else None
    return Condition(
        plain,
        key,
        tuple(values),
        is_negated=without_suffix in _NEGATED,
        if_exists=without_suffix != without_prefix,
        each=each,
        literals=literals,
    )
