"""Measures how fast a node gets the sources of its repairs, so that their limits fit any link and CPU (ADR 106)."""

import math

import attrs

_WINDOW_SECONDS = 2.0  # the work in flight should end within about this time once clients arrive
_PATIENCE = 4  # a read is given up when it has taken this many times as long as others
_MEMORY = 0.9  # the weight that the slowest read keeps with each later one


@attrs.define
class ReadPace:
    """The rate and the latency of recent reads. No read is given up before `least_seconds`."""

    _least_seconds: float
    _slowest_seconds: float = attrs.field(init=False, default=0.0)
    _bytes: float = attrs.field(init=False, default=0.0)
    _noted_at: float = attrs.field(init=False, default=-math.inf)

    @property
    def patience_seconds(self) -> float:
        """How long to wait for the cheapest source, before others are likely to be faster."""
        return max(self._least_seconds, _PATIENCE * self._slowest_seconds)

    def window_bytes(self, now: float) -> float:
        """Returns how much may be in flight. By Little's law, it grows while reads take less than two seconds."""
        return self._bytes * math.exp((self._noted_at - now) / _WINDOW_SECONDS)

    def note(self, size: int, begun: float, now: float) -> None:
        """Records a successful read for `size` bytes of an object."""
        self._slowest_seconds = max(now - begun, _MEMORY * self._slowest_seconds)
        self._bytes, self._noted_at = self.window_bytes(now) + size, now
