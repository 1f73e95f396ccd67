"""Limits how many requests a second come from one address, with one access key or for one bucket. Pure.

Each node counts for itself. A caller may use a second's worth at once, and then as many as flow in (the generic cell
rate algorithm, ITU-T I.371).
"""

from collections import OrderedDict

import attrs

from s3.errors import S3Error

_CALLERS = 10_000  # whose counts are kept


class RateLimit:
    """Lets each caller send `rate` requests a second; 0: any number."""

    def __init__(self, rate: float) -> None:
        self._step = 1 / rate if rate else 0.0
        self._busy_until: OrderedDict[str, float] = (
            OrderedDict()
        )  # when all requests so far would be through

    def check(self, caller: str, now: float) -> None:
        """Counts a request. Raises S3Error SlowDown where it comes too early; then it does not count."""
        if not self._step:
            return
        busy = max(self._busy_until.pop(caller, 0.0), now)
        wait = busy - now - 1 + self._step
        if wait > 1e-9:
            self._busy_until[caller] = busy
            seconds = b"%d" % max(1, round(wait + 0.5))
            reason = f"{caller} has exceeded its limit of {1 / self._step:g} requests a second"
            raise S3Error("SlowDown", headers=((b"Retry-After", seconds),), reason=reason)
        self._busy_until[caller] = busy + self._step
        if len(self._busy_until) > _CALLERS:
            self._busy_until.popitem(last=False)


@attrs.frozen(kw_only=True)
class RateLimits:
    """The limits of a server."""

    address: RateLimit = attrs.field(factory=lambda: RateLimit(0))
    access_key: RateLimit = attrs.field(factory=lambda: RateLimit(0))
    bucket: RateLimit = attrs.field(factory=lambda: RateLimit(0))
