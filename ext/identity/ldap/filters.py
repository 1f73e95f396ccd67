"""Builds search filters (RFC 4515) from the templates in the settings. Pure."""

import re
from collections.abc import Iterable
from typing import NamedTuple

_PLACEHOLDER = re.compile(r"%[sd]")
_NAME_ASSERTION = re.compile(r"\(\s*([A-Za-z][\w-]*)(?::[^=()]*)?=([^()*%]*)%s([^()*%]*)\)")


class NameAttribute(NamedTuple):
    """An attribute that holds a person's name between a prefix and a suffix, as in (mail=%s@example.com)."""

    attribute: str
    prefix: str
    suffix: str


def escape(value: bytes) -> str:
    """Escapes every byte, so that neither a parser's quirks nor a placeholder in the value can change the filter."""
    return "".join(f"\\{byte:02x}" for byte in value)


def fill(template: str, *, name: str, dn: str = "") -> str:
    """Puts a person's name in the place of %s, and a distinguished name in that of %d."""
    values = {"%s": name, "%d": dn}
    return _PLACEHOLDER.sub(lambda placeholder: escape(values[placeholder[0]].encode()), template)


def any_of(filters: Iterable[str]) -> str:
    """Returns the filter that matches what at least one of these matches."""
    return f"(|{''.join(filters)})"


def name_attributes(user_filter: str) -> list[NameAttribute]:
    """Returns the attributes that a filter compares with the name, in their order."""
    return [NameAttribute(*groups) for groups in _NAME_ASSERTION.findall(user_filter)]
