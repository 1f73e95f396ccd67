"""Gives the distinguished names of an LDAP directory one spelling, so that they can be compared as texts (RFC 4514)."""

import re
import unicodedata
from collections.abc import Callable

from cluster.base.errors import ConfigError

MAX_DN_LENGTH = 1024
_PAIR = re.compile(
    r" *(?P<type>[A-Za-z][A-Za-z0-9-]*|[0-9]+(?:\.[0-9]+)+) *=(?P<value>(?:[^\\,+]|\\.)*)(?P<end>[,+]|\Z)",
    re.DOTALL,
)
_ESCAPE = re.compile(rb"\\([0-9A-Fa-f]{2}|.)", re.DOTALL)
_SPECIAL = re.compile(r'[\\,+"<>;]|^#')


def normalize_dn(text: str) -> str:
    """Returns a name in lower case, without insignificant spaces, and with only the escapes that it needs.

    Values are compared as by caseIgnoreMatch (RFC 4518), which the usual naming attributes have. A directory may tell
    apart names that have the same result, because it uses another rule or an older version of Unicode.

    Raises:
        ConfigError: The text is not a distinguished name.
    """
    return _respell(text, fold_case)


def exact_dn(text: str) -> str:
    """Like `normalize_dn`, but keeps the characters of all values, including their case and spaces."""
    return _respell(text, str)


def is_lookalike(text: str) -> bool:
    """Returns whether `normalize_dn` turns characters of a name, such as superscripts, into others that resemble them.

    It is False for a text that is not a distinguished name.
    """
    try:
        exact = exact_dn(text)
    except ConfigError:
        return False
    return unicodedata.normalize("NFKC", exact) != unicodedata.normalize("NFC", exact)


def _respell(text: str, spell: Callable[[str], str]) -> str:
    """Parses a distinguished name, and formats it again with `spell` applied to each value. Raises ConfigError.

    Attribute types are put in lower case, and the pairs of a relative name with several values are sorted.
    """
    invalid = ConfigError(
        f"{text[:80]!r} is not a distinguished name such as cn=staff,ou=groups,dc=example,dc=com"
    )
    if len(text) > MAX_DN_LENGTH:
        raise invalid
    names: list[list[str]] = [[]]  # the attribute-value pairs of each relative name
    position = 0
    end = ","
    while end:
        pair = _PAIR.match(text, position)
        if pair is None:
            raise invalid
        try:
            value = _ESCAPE.sub(_unescape, pair["value"].encode()).decode()
        except UnicodeError:
            raise invalid from None
        names[-1].append(f"{pair['type'].lower()}={_escape(spell(value))}")
        position = pair.end()
        end = pair["end"]
        if end == ",":
            names.append([])
    return ",".join("+".join(sorted(pairs)) for pairs in names)


def fold_case(value: str) -> str:
    """Returns one spelling for the values that differ only in their case, their spaces or their form in Unicode."""
    return " ".join(unicodedata.normalize("NFKC", value).lower().split())


def _unescape(escape: re.Match[bytes]) -> bytes:
    """Returns the byte for which an escape stands. The backslash is followed by two hex digits or by the byte."""
    return bytes.fromhex(escape[1].decode()) if len(escape[1]) == 2 else escape[1]


def _escape(value: str) -> str:
    """Escapes the characters of a value that have a meaning in a distinguished name."""
    return _SPECIAL.sub(r"\\\g<0>", value).replace("\0", r"\00")
