"""Formats single values for people, and makes untrusted text safe for terminals and logs."""

import re
from datetime import UTC, datetime
from decimal import Decimal
from typing import TextIO

from cluster.base.sizes import format_bytes

_CONTROLS = re.compile(
    r"[\x00-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069\ud800-\udfff]"
)
_SIZE = re.compile(r"([0-9]{1,15}(?:\.[0-9]{1,9})?) ?(?:([KMGTP])(I?B?)|B?)")
_SIZE_POWERS = {"": 0, "K": 1, "M": 2, "G": 3, "T": 4, "P": 5}
_DURATION_UNITS = ((86_400, "day"), (3600, "hour"), (60, "minute"))


def escaped(text: str) -> str:
    """Escapes control characters, line separators, and marks that change the direction of text."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def without_controls(text: str) -> str:
    """Like `escaped`, but leaves all that a terminal does not act on, such as wide spaces, for scripts to read."""
    return _CONTROLS.sub(lambda control: escaped(control[0]), text)


def print_line(text: str = "", *, file: TextIO | None = None, flush: bool = False) -> None:
    """Prints text as one line, whatever names it contains. The linter lets commands use this, and not `print`."""
    print(escaped(text), file=file, flush=flush)


def format_size(count: int | None) -> str:
    """Formats a number of bytes in binary units, such as "1.5 GiB", or a dash if it is unknown."""
    return "-" if count is None else format_bytes(count)


def parse_size(text: str, *, letter_base: int = 1024) -> int:
    """Parses a number of bytes. "2TB" is decimal, and "2TiB" and "2Ti" are binary. Raises ValueError.

    `letter_base` is that of a single letter, as in "2T", which is decimal for MinIO's client.
    """
    match = _SIZE.fullmatch(text.upper())
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 500, 10GB or 1.5TiB")
    number, letter, suffix = match.groups("")
    base = {"": letter_base, "B": 1000}.get(suffix, 1024)
    return int(Decimal(number) * base ** _SIZE_POWERS[letter])


def format_duration(seconds: float) -> str:
    """Formats a duration in the largest unit that fits into it at least twice."""
    for length, unit in _DURATION_UNITS:
        if seconds >= 2 * length:
            return plural(round(seconds / length), unit)
    return plural(max(1, round(seconds)), "second")


def format_time(wall_ms: int, timespec: str = "seconds") -> str:
    """Formats milliseconds since 1970 as a date and time in UTC. `timespec` is that of datetime.isoformat."""
    return datetime.fromtimestamp(wall_ms / 1000, UTC).replace(tzinfo=None).isoformat(" ", timespec)


def format_count(count: int | None) -> str:
    """Formats a number that may be unknown."""
    return "unknown" if count is None else str(count)


def plural(count: int, noun: str) -> str:
    """Returns a count with its noun, such as "2 drives"."""
    return f"{count} {noun}" + ("" if count == 1 else "s")
