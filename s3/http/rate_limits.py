"""Limits the request rate for each client address, access key and bucket.

Each node counts separately. The limits use the generic cell rate algorithm (ITU-T I.371), with a burst of one second's
worth of requests.
"""

import mmap

import attrs

from s3.errors import S3Error

_GROUPS = 4096
_WAYS = 4


class RateTable:
    """The theoretical arrival times of recent callers: a set-associative table in memory that forked processes share.

    There is no lock. If two processes count one caller within the same microsecond, one request may go uncounted.
    """

    def __init__(self) -> None:
        self.keys = memoryview(mmap.mmap(-1, _GROUPS * _WAYS * 8)).cast("q")
        self.times = memoryview(mmap.mmap(-1, _GROUPS * _WAYS * 8)).cast("d")

    def find_slot(self, key: int) -> int:
        """Returns the slot of a key. A new key evicts the entry of its group that is furthest from its limit."""
        first = key % _GROUPS * _WAYS
        group = range(first, first + _WAYS)
        for slot in group:
            if self.keys[slot] == key:
                return slot
        slot = min(group, key=self.times.__getitem__)
        self.keys[slot] = key
        self.times[slot] = 0.0
        return slot


class RateLimit:
    """A limit of `rate` requests per second for each caller. A rate of 0 means no limit."""

    def __init__(
        self, rate: float, table: RateTable | None = None, clock_offset: float = 0.0
    ) -> None:
        """`clock_offset` is the seconds to add to this process's clock to get the one that `table` uses."""
        self._step = 1 / rate if rate else 0.0
        self._table = table or RateTable()
        self._clock_offset = clock_offset

    def check(self, caller: str, now: float) -> None:
        """Counts a request, or raises S3Error (SlowDown) without counting it if the caller is over the limit."""
        if not self._step:
            return
        now += self._clock_offset
        # Python's hash of a string is keyed, so callers cannot evict each other on purpose.
        slot = self._table.find_slot(hash((caller, self._step)))
        due = max(self._table.times[slot], now)
        wait = due - now - max(0.0, 1 - self._step)
        if wait > 1e-6:
            seconds = b"%d" % max(1, round(wait + 0.5))
            reason = f"{caller} has exceeded its limit of {1 / self._step:g} requests a second"
            raise S3Error("SlowDown", headers=((b"Retry-After", seconds),), reason=reason)
        self._table.times[slot] = due + self._step


@attrs.frozen(kw_only=True)
class RateLimits:
    """The limits of a server."""

    address: RateLimit = attrs.field(factory=lambda: RateLimit(0))
    access_key: RateLimit = attrs.field(factory=lambda: RateLimit(0))
    bucket: RateLimit = attrs.field(factory=lambda: RateLimit(0))
