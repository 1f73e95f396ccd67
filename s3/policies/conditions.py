"""The conditions and variables of AWS's policy language ("IAM JSON policy elements", IAM User Guide). Pure.

A condition compares a fact about the request, such as aws:SourceIp, with the values of the policy. Where the request
has no such fact, the condition does not hold; one that is negated (StringNotEquals) does, and so does one ending in
IfExists.
"""

import functools
import re
from collections.abc import Callable, Mapping, Sequence
from ipaddress import IPv6Address, ip_address, ip_network
from typing import Protocol

import msgspec

from s3.dates import parse_date


class PolicyError(Exception):
    """A policy cannot be used. The message says where and why."""


class Facts(Protocol):
    """What is known of a request."""

    def get(self, key: str) -> Sequence[str] | None:
        """Finds the values of a condition key, in lower case; None: the request has none."""
        ...


class NoFacts:
    """The facts where nothing is known."""

    def get(self, key: str) -> Sequence[str] | None:
        """See Facts."""
        del key
        return None


NO_FACTS = NoFacts()

# -- patterns and variables

_STAR, _QUESTION = "\ue000", "\ue001"  # stand for * and ? that are meant as they are
_VARIABLE = re.compile(r"\$\{([^{}]*)\}")
_LITERAL = {"*": _STAR, "?": _QUESTION, "$": "$"}


class Pattern(msgspec.Struct, frozen=True):
    """A text with * for any characters and ? for one. Made by compile_pattern."""

    text: str
    regex: re.Pattern[str]

    def matches(self, text: str) -> bool:
        """Whether the pattern matches the whole of a text."""
        return self.regex.fullmatch(text) is not None


@functools.lru_cache(maxsize=4096)
def compile_pattern(pattern: str, flags: int = 0) -> Pattern:
    """Compiles a pattern.

    Each piece between stars matches at its first place and is never moved again (an atomic group). That finds every
    match in time linear in the text, so a pattern of many stars cannot keep a request busy for seconds.
    """
    first, *rest = [
        "".join("." if c == "?" else re.escape(c) for c in p) for p in pattern.split("*")
    ]
    regex = first
    if rest:
        regex += "".join(f"(?>.*?{piece})" for piece in rest[:-1] if piece) + f".*{rest[-1]}"
    regex = regex.replace(_STAR, r"\*").replace(_QUESTION, r"\?")
    return Pattern(pattern, re.compile(regex, flags | re.DOTALL))


def expand(text: str, facts: Facts) -> str | None:
    """Replaces variables, such as ${aws:username}, whose values are never patterns; None: a fact is missing."""
    if "${" not in text:
        return text
    is_whole = True

    def value(found: re.Match[str]) -> str:
        nonlocal is_whole
        name, comma, default = (part.strip() for part in found[1].partition(","))
        if name in _LITERAL:
            return _LITERAL[name]
        known = facts.get(name.lower())
        if known is None or len(known) != 1:
            is_whole = is_whole and bool(comma)
            known = [default.strip("'")]
        return known[0].replace("*", _STAR).replace("?", _QUESTION)

    expanded = _VARIABLE.sub(value, text)
    return expanded if is_whole else None


# -- comparisons: of a fact with a value of the policy


def _same(text: str, wanted: str) -> bool:
    return text == wanted.replace(_STAR, "*").replace(_QUESTION, "?")


def _like(text: str, wanted: str) -> bool:
    return compile_pattern(wanted).matches(text)


def _of(parse: Callable[[str], float], compare: Callable[[float, float], bool]) -> "_Test":
    def test(text: str, wanted: str) -> bool:
        try:
            return compare(parse(text), parse(wanted))
        except ValueError:
            return False

    return test


def _seconds(text: str) -> float:
    if re.fullmatch(r"[0-9]{1,12}(\.[0-9]{1,9})?", text):
        return float(text)
    return parse_date(text)


@functools.lru_cache(maxsize=4096)  # the same clients come again and again
def _is_in_network(text: str, wanted: str) -> bool:
    try:
        address, network = ip_address(text), ip_network(wanted, strict=False)
    except ValueError:
        return False
    if isinstance(address, IPv6Address) and address.ipv4_mapped is not None:
        address = address.ipv4_mapped
    return address.version == network.version and address in network


_Test = Callable[[str, str], bool]
_Check = Callable[[str], object]  # of a value in a policy. Raises ValueError


def _any_text(_: str) -> None:
    pass


def _truth(text: str) -> None:
    if text.lower() not in {"true", "false"}:
        raise ValueError(text)


_COMPARISONS: Mapping[str, Callable[[float, float], bool]] = {
    "Equals": lambda a, b: a == b,
    "LessThan": lambda a, b: a < b,
    "LessThanEquals": lambda a, b: a <= b,
    "GreaterThan": lambda a, b: a > b,
    "GreaterThanEquals": lambda a, b: a >= b,
}
_TESTS: Mapping[str, tuple[_Test, _Check]] = {
    "StringEquals": (_same, _any_text),
    "StringEqualsIgnoreCase": (lambda a, b: _same(a.casefold(), b.casefold()), _any_text),
    "StringLike": (_like, _any_text),
    "ArnEquals": (_like, _any_text),
    "ArnLike": (_like, _any_text),
    "BinaryEquals": (_same, _any_text),
    "Bool": (lambda a, b: a.lower() == b.lower(), _truth),
    "Null": (_same, _truth),
    "IpAddress": (_is_in_network, lambda text: ip_network(text, strict=False)),
    **{f"Numeric{how}": (_of(float, compare), float) for how, compare in _COMPARISONS.items()},
    **{f"Date{how}": (_of(_seconds, compare), _seconds) for how, compare in _COMPARISONS.items()},
}
_NEGATED = {
    "StringNotEquals": "StringEquals", "StringNotEqualsIgnoreCase": "StringEqualsIgnoreCase", "StringNotLike": "StringLike",
    "ArnNotEquals": "ArnEquals", "ArnNotLike": "ArnLike", "NotIpAddress": "IpAddress", "NumericNotEquals": "NumericEquals",
    "DateNotEquals": "DateEquals",
}  # fmt: skip


class Condition(msgspec.Struct, frozen=True):
    """Compares the values of one key with those of the policy."""

    operator: str  # without its additions, and never negated
    key: str  # in lower case
    values: tuple[str, ...]
    is_negated: bool = False
    if_exists: bool = False
    each: str = ""  # "ForAllValues" or "ForAnyValue", for keys with several values

    def holds(self, facts: Facts) -> bool:
        """Whether the condition holds for a request."""
        found = facts.get(self.key)
        if self.operator == "Null":
            return any((value.lower() == "true") is (not found) for value in self.values)
        if not found:
            return (
                self.if_exists or self.each == "ForAllValues" or (self.is_negated and not self.each)
            )
        if self.each == "ForAllValues":
            return all(self._holds_for(text, facts) for text in found)
        return any(self._holds_for(text, facts) for text in found)

    def _holds_for(self, text: str, facts: Facts) -> bool:
        test = _TESTS[self.operator][0]
        for value in self.values:
            wanted = expand(value, facts)
            if wanted is not None and test(text, wanted):
                return not self.is_negated
        return self.is_negated


def parse_conditions(
    value: object, where: str, is_known: Callable[[str], bool]
) -> tuple[Condition, ...]:
    """Parses the Condition of a statement. Raises PolicyError, also for a key that is not known.

    To ignore a condition would allow too much, or deny too little.
    """
    if not isinstance(value, dict):
        raise PolicyError(f"{where}: Condition must be a JSON object")
    found = []
    for operator, keys in value.items():
        if not isinstance(keys, dict):
            raise PolicyError(f"{where}: Condition {operator} must be a JSON object")
        for key, values in keys.items():
            if not is_known(key.lower()):
                raise PolicyError(f"{where}: condition key {key} is not supported")
            found.append(_parse(operator, key.lower(), values, where))
    return tuple(found)


def _parse(operator: str, key: str, values: object, where: str) -> Condition:
    each, colon, name = operator.rpartition(":")
    if_exists = name.endswith("IfExists")
    name = name.removesuffix("IfExists")
    plain = _NEGATED.get(name, name)
    if plain not in _TESTS or (colon and each not in {"ForAllValues", "ForAnyValue"}):
        raise PolicyError(f"{where}: condition operator {operator} is not supported")
    texts = [_text(one) for one in (values if isinstance(values, list) else [values])]
    for text in texts:
        if text is None or not _is_comparable(plain, text):
            raise PolicyError(f"{where}: {operator} cannot compare {key} with {text!r}")
    return Condition(
        plain, key, tuple(t for t in texts if t is not None), name in _NEGATED, if_exists, each
    )


def _is_comparable(operator: str, text: str) -> bool:
    try:
        if "${" not in text:
            _TESTS[operator][1](text)
    except ValueError:
        return False
    return True


def _text(value: object) -> str | None:
    if isinstance(value, bool):
        return str(value).lower()
    return str(value) if isinstance(value, str | int | float) else None
