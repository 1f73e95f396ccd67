"""The pure policy for how long a drive that fails repeatedly is held out of service.

Each failure adds to a penalty that decays exponentially, as in route flap damping (RFC 2439, 2.3).
"""

import attrs

LONGEST_HOLD_SECONDS = 1800.0
HALF_LIFE_SECONDS = 3600.0
_HIGHEST_PENALTY = 8.0  # so that any history is forgotten within half a day


@attrs.define
class FlapDamping:
    """The penalty of one drive. `now` is in seconds of a monotonic clock."""

    unit_seconds: float
    _penalty: float = attrs.field(default=0.0, init=False)
    _updated: float = attrs.field(default=0.0, init=False)

    def record_failure(self, now: float) -> float:
        """Counts a failure, and returns the number of seconds for which to hold the drive out.

        Failures in quick succession cost 0, 1, 3, 7, ... units, up to LONGEST_HOLD_SECONDS.
        """
        earlier: float = self._penalty * 0.5 ** (max(0.0, now - self._updated) / HALF_LIFE_SECONDS)
        self._penalty = min(earlier + 1, _HIGHEST_PENALTY)
        self._updated = now
        factor: float = 2**earlier - 1
        return min(self.unit_seconds * factor, LONGEST_HOLD_SECONDS)

    def reset(self) -> None:
        """Forgets all failures."""
        self._penalty = 0.0
