"""Matches the wildcard patterns of policies: `*` for any text, `?` for one character, and `${variables}`.

The value of a variable comes from the request. It is compared as literal text, and is never compiled, cached, or
expanded beyond the length of the text to be matched. Each segment between two stars is matched at its first occurrence.
This greedy strategy finds every match without backtracking, and `Pattern.cost` estimates how long it can take.

Source: "IAM policy elements: Variables and tags", IAM User Guide.
"""

import re
from collections.abc import Sequence
from typing import Protocol

import msgspec


class UnknownFactError(Exception):
    """Raised by Facts.get for a condition key whose value is not known, or is ambiguous."""


class Facts(Protocol):
    """The values of the condition keys for one request."""

    def get(self, key: str) -> Sequence[str] | None:
        """Returns the values of a condition key (in lower case), or None if the request has none."""
        ...


class NoFacts:
    """The facts of a request of which nothing is known."""

    def get(self, key: str) -> Sequence[str] | None:
        """See Facts."""
        del key
        return None


NO_FACTS = NoFacts()

_TOKEN = re.compile(r"(\$\{[^{}]*\}|\*+|\?+)")
_ESCAPES = frozenset("*?$")  # ${*}, ${?} and ${$} stand for these characters
# In the unit of Pattern.cost, which is the cost of searching for one literal character.
_PATTERN_COST = 2
_VARIABLE_COST = 16
_SLOW_SEARCH_COST = 256
_QUADRATIC_COST = 65_536


class _Variable(msgspec.Struct, frozen=True):
    key: str
    default: str | None


# The part of a pattern between two stars: literal texts, variables, and the lengths of runs of question marks.
type _Segment = tuple[str | int | _Variable, ...]


class _Fixed(msgspec.Struct, frozen=True):
    """A segment without variables: its length in characters, and its literal texts with their offsets."""

    length: int
    literals: tuple[tuple[int, str], ...]
    # It is set if question marks separate the literal texts, because a loop over them would be too slow.
    regex: str = ""

    def is_at(self, text: str, start: int) -> bool:
        for offset, literal in self.literals:  # noqa: SIM110 - all() would cost twice as much
            if not text.startswith(literal, start + offset):
                return False
        return True

    def find(self, text: str, start: int, end: int) -> int:
        """Returns the position of the first occurrence within text[start:end], or -1."""
        if self.regex:
            match = re.compile(self.regex, re.DOTALL).search(text, start, end)
            return match.start() if match else -1
        offset, anchor = self.literals[0] if self.literals else (0, "")
        while start + self.length <= end:
            start = text.find(anchor, start + offset, end) - offset
            if start < 0 or start + self.length > end:
                break
            if self.is_at(text, start):
                return start
            start += 1
        return -1


class Pattern(msgspec.Struct, frozen=True):
    """A parsed pattern; see compile_pattern."""

    text: str
    ignores_case: bool
    cost: int  # an upper estimate of the nanoseconds of one match, for each character of the text
    _fixed: tuple[_Fixed, ...]  # empty if the pattern has variables
    _segments: tuple[_Segment, ...]  # empty if it has none

    @property
    def is_literal(self) -> bool:
        """Whether the pattern has neither wildcards nor variables."""
        if len(self._fixed) != 1:
            return False
        return self._fixed[0].length == sum(len(text) for _, text in self._fixed[0].literals)

    @property
    def literal(self) -> str | None:
        """The only text that matches, folded if case is ignored, or None if there are wildcards or variables."""
        return "".join(text for _, text in self._fixed[0].literals) if self.is_literal else None

    @property
    def variables(self) -> list[str]:
        """The condition keys of the variables, in lower case."""
        return [
            part.key
            for segment in self._segments
            for part in segment
            if isinstance(part, _Variable)
        ]

    def matches(self, text: str, facts: Facts = NO_FACTS) -> bool:
        """Returns whether the whole text matches. A variable without a value or a default matches nothing."""
        if self.ignores_case:
            text = text.casefold()
        fixed = self._fixed or self._substitute(facts, len(text))
        if not fixed:
            return False
        first = fixed[0]
        last = fixed[-1]
        if len(fixed) == 1:
            return len(text) == first.length and first.is_at(text, 0)
        start = first.length
        end = len(text) - last.length
        if start > end or not first.is_at(text, 0) or not last.is_at(text, end):
            return False
        for segment in fixed[1:-1]:
            position = segment.find(text, start, end)
            if position < 0:
                return False
            start = position + segment.length
        return True

    def _substitute(self, facts: Facts, longest: int) -> list[_Fixed]:
        """Replaces the variables. Returns nothing if one has no value, or if they exceed `longest` characters."""
        fixed = []
        for segment in self._segments:
            parts: list[str | int] = []
            for part in segment:
                if not isinstance(part, _Variable):
                    parts.append(part)
                    continue
                known = facts.get(part.key)
                value = known[0] if known is not None and len(known) == 1 else part.default
                if value is None or len(value) > longest:
                    return []
                longest -= len(value)
                parts.append(value.casefold() if self.ignores_case else value)
            fixed.append(_fix(parts))
        return fixed


def compile_pattern(text: str, *, ignore_case: bool = False, wildcards: bool = True) -> Pattern:
    """Parses a pattern. Without `wildcards`, stars and question marks are ordinary characters."""
    segments: list[list[str | int | _Variable]] = [[]]
    for index, token in enumerate(_TOKEN.split(text)):
        # The pieces alternate between literal texts and what _TOKEN has matched.
        is_special = index % 2 == 1
        if is_special and token[0] == "$":
            segments[-1].append(_parse_variable(token[2:-1]))
        elif is_special and wildcards and token[0] == "*":
            segments.append([])
        elif is_special and wildcards:
            segments[-1].append(len(token))
        elif token:
            segments[-1].append(token.casefold() if ignore_case else token)
    variables = sum(isinstance(part, _Variable) for segment in segments for part in segment)
    cost = _PATTERN_COST + _VARIABLE_COST * variables + sum(map(_search_cost, segments[1:-1]))
    if variables:
        return Pattern(text, ignore_case, cost, (), tuple(map(tuple, segments)))
    fixed = (
        _fix([part for part in segment if not isinstance(part, _Variable)]) for segment in segments
    )
    return Pattern(text, ignore_case, cost, tuple(map(_add_regex, fixed)), ())


def _add_regex(segment: _Fixed) -> _Fixed:
    """Gives a segment with several literal texts its regular expression, which has no choices to backtrack over."""
    if len(segment.literals) <= 1:
        return segment
    regex = ""
    covered = 0
    for offset, literal in (*segment.literals, (segment.length, "")):
        if offset > covered:
            regex += f".{{{offset - covered}}}"
        regex += re.escape(literal)
        covered = offset + len(literal)
    return msgspec.structs.replace(segment, regex=regex)


def _search_cost(segment: Sequence[str | int | _Variable]) -> int:
    if {int, _Variable} <= set(map(type, segment)):
        return _QUADRATIC_COST  # the variable's value would be compared at every position
    return sum(len(part) if isinstance(part, str) else _SLOW_SEARCH_COST for part in segment)


def _parse_variable(content: str) -> str | _Variable:
    name, comma, default = (part.strip() for part in content.partition(","))
    if name in _ESCAPES:
        return name
    return _Variable(name.lower(), default.strip("'") if comma else None)


def _fix(parts: Sequence[str | int]) -> _Fixed:
    """Joins adjacent literal texts, so that a segment without question marks is found by one `str.find`."""
    literals: list[tuple[int, str]] = []
    length = 0
    run = list[str]()
    for part in (*parts, 0):  # the final 0 ends the last run of literal texts
        if isinstance(part, str):
            run.append(part)
            continue
        if literal := "".join(run):
            literals.append((length, literal))
        length += len(literal) + part
        run.clear()
    return _Fixed(length, tuple(literals))
