"""Dates in the documents and headers of S3."""

from datetime import UTC, datetime

LAST = 253_402_300_799  # seconds since 1970; a later date has a year of five digits, which no header can tell


def parse_date(text: str) -> float:
    """Parses a date in ISO 8601 to seconds since 1970; it is in UTC if it names no zone. Raises ValueError."""
    when = datetime.fromisoformat(text)
    seconds = (when if when.tzinfo is not None else when.replace(tzinfo=UTC)).timestamp()
    if seconds > LAST:
        raise ValueError(text)
    return seconds
