"""Estimates of rates and delays, from which windows and timeouts follow. Pure; times are in seconds."""

import math

_DECAY = 0.9  # of a timeout, for each answer


class DecayingSum:
    """A sum whose terms decay exponentially. At a steady rate, it equals what is added within `seconds`."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._sum = 0.0
        self._added_at = -math.inf

    def read(self, now: float) -> float:
        """Returns the sum as it has decayed by the time `now`."""
        return self._sum * math.exp((self._added_at - now) / self._seconds)

    def add(self, amount: float, now: float) -> None:
        """Adds a term."""
        self._sum = self.read(now) + amount
        self._added_at = now


class Patience:
    """A timeout of `factor` times the slowest recent answer. The defaults allow for the long tail of a busy peer."""

    def __init__(self, least_seconds: float, factor: float = 8, most_seconds: float = 30) -> None:
        self.seconds = self._least_seconds = least_seconds
        self._factor = factor
        self._most_seconds = most_seconds

    def add(self, delay_seconds: float) -> None:
        """Records how long an answer took. A slow one raises `seconds` at once, and fast ones lower it gradually."""
        wanted = min(self._factor * delay_seconds, self._most_seconds)
        self.seconds = max(self._least_seconds, _DECAY * self.seconds, wanted)
