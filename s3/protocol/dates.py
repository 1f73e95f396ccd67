"""ISO 8601 dates in S3's documents and headers."""

from datetime import UTC, datetime

# The end of the year 9999, in seconds since 1970. HTTP dates cannot represent a later time.
MAX_DATE_SECONDS = 253_402_300_799


def parse_date(text: str) -> float:
    """Converts an ISO 8601 date to seconds since 1970. The time zone defaults to UTC. Raises ValueError."""
    when = datetime.fromisoformat(text)
    seconds = (when if when.tzinfo is not None else when.replace(tzinfo=UTC)).timestamp()
    if seconds > MAX_DATE_SECONDS:
        raise ValueError(text)
    return seconds
