"""The stored and transmitted types have changed only as docs/formats/changes.md allows."""

import re

import pytest

from cluster.layout.levels import FIRST_LEVEL, SUPPORTED_LEVEL
from tests.upgrade.freeze import (
    find_current_formats,
    read_formats,
    read_formats_without_level,
    read_retired_formats,
)

RULES = "see docs/formats/changes.md"


def find_bad_additions(known: set[str], added: set[str]) -> list[str]:
    """Returns the new fields of known structs that one of two versions could not decode."""
    forms = dict(line.split(",")[0].split(" is ") for line in known if " is " in line)
    bad = []
    for line in sorted(added):
        field, _, rest = line.partition(" ")
        form = forms.get(field.split(".")[0])
        if form is not None and rest.startswith(("is required", "defaults to")):
            is_skipped = form in {"array", "map"} or rest == "defaults to UNSET"
            if rest == "is required" or not is_skipped:
                bad.append(line)
    return bad


def find_relaxed(current: set[str]) -> set[str]:
    """Returns the lines that the defaults of array fields may replace. Such a field is still always sent."""
    defaults = (re.match(r"(\w+\.\d+\.\w+) defaults to", line) for line in current)
    return {f"{found[1]} is required" for found in defaults if found}


def find_tags(lines: set[str]) -> set[str]:
    """Returns the tags of the structs that these lines describe."""
    return {line.partition(", tag ")[2] for line in lines if ", tag " in line}


@pytest.mark.slow
def test_the_formats_are_those_that_were_frozen():
    current, known = find_current_formats(), set()
    levels = range(FIRST_LEVEL, SUPPORTED_LEVEL + 1)
    for added in *map(read_formats, levels), read_formats_without_level():
        assert not find_bad_additions(known, added), RULES
        known |= added
    retired = read_retired_formats()
    assert not sorted(retired & current), f"these are reserved; {RULES}"
    added_tags = find_tags(current - read_formats(FIRST_LEVEL))
    assert not added_tags & find_tags(retired), f"these tags are reserved; {RULES}"
    removed = known - current - find_relaxed(current) - retired
    assert not sorted(removed), f"these were changed or removed; {RULES}"
    assert not sorted(current - known), f"these need a new feature level; {RULES}"
    assert not [line for line in current if " is closed array" in line], RULES


@pytest.mark.parametrize(
    ("line", "is_allowed"),
    [
        ("Row.01.more defaults to 0", True),
        ("Row.01.more is required", False),
        ("Settings.more defaults to UNSET", True),
        ("Settings.more defaults to 0", False),
        ("Pair.02.more defaults to 0", False),
        ("New.00.first is required", True),
    ],
)
def test_a_new_field_must_be_optional_for_both_versions(line, is_allowed):
    known = {"Row is array, tag 1", "Settings is closed map", "Pair is tuple"}
    assert find_bad_additions(known, {line}) == ([] if is_allowed else [line])
