"""Formats single values for people, and makes untrusted text safe for terminals and logs."""

import re
from datetime import UTC, datetime

from cluster.base.sizes import format_bytes

_SIZE_SHIFTS = {"": 0, "K": 10, "M": 20, "G": 30, "T": 40, "P": 50}
_DURATION_UNITS = ((86_400, "day"), (3600, "hour"), (60, "minute"))


def escaped(text: str) -> str:
    """Escapes control characters, line separators, and marks that change the direction of text."""
    if text.isprintable():
        return text
    return "".join(
        char if char.isprintable() else char.encode("unicode_escape").decode() for char in text
    )


def format_size(count: int | None) -> str:
    """Formats a number of bytes in binary units, such as "1.5 GiB", or a dash if it is unknown."""
    return "-" if count is None else format_bytes(count)


def parse_size(text: str) -> int:
    """Parses a number of bytes with an optional binary unit, such as "1.5 GiB" or "10G". Raises ValueError."""
    match = re.fullmatch(r"([0-9]{1,15}(?:\.[0-9]{1,3})?) ?([KMGTP]?)(?:i?B)?", text, re.IGNORECASE)
    if match is None:
        raise ValueError(f"{text!r} is not a size such as 500, 10G or 1.5TiB")
    return int(float(match[1]) * (1 << _SIZE_SHIFTS[match[2].upper()]))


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
