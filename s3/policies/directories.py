"""Finds the directories that a caller's policies name, so that one who may not list a bucket can be led to them."""

import re
from collections.abc import Iterator

from s3.policies.language import Grants
from s3.policies.patterns import Pattern

_MAX_DIRECTORIES = 100
_WILDCARD = re.compile(r"[*?]|\$\{")


def named_directories(grants: Grants, user: str) -> tuple[str, ...]:
    """Returns the directories in the conditions on `s3:prefix`, of any bucket. The caller may still be denied them."""
    directories = set()
    for pattern in _prefix_patterns(grants):
        text = pattern.text.replace("${aws:username}", user)
        fixed = _WILDCARD.split(text, maxsplit=1)[0]
        if fixed:
            directories.add(fixed.removesuffix("/") + "/")
    return tuple(sorted(directories)[:_MAX_DIRECTORIES])


def _prefix_patterns(grants: Grants) -> Iterator[Pattern]:
    for policy in grants.statements, *grants.limits:
        for statement in policy:
            for condition in statement.conditions:
                # A denial of all other prefixes names a directory, too.
                if condition.key == "s3:prefix" and statement.allow != condition.is_negated:
                    yield from (value for value in condition.values if isinstance(value, Pattern))
