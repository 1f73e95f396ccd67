"""Limits the rate at which one node sends data to one remote."""

import attrs
import trio

_LARGEST_PORTION = 256 * 1024
_SMALLEST_PORTION = 1024
_PORTIONS_PER_SECOND = 64  # so that no transfer among many pauses until its server gives up
_BURST_SECONDS = 0.1


@attrs.define
class Bandwidth:
    """A token bucket that all transfers share. `rate` is in bytes per second, and 0 means no limit."""

    rate: float = 0.0
    _paid_until: float = attrs.field(default=float("-inf"), init=False)

    @property
    def portion(self) -> int:
        """The number of bytes to send at a time."""
        share = int(self.rate / _PORTIONS_PER_SECOND) if self.rate else _LARGEST_PORTION
        return max(_SMALLEST_PORTION, min(share, _LARGEST_PORTION))

    async def spend(self, count: int) -> None:
        """Waits until `count` bytes may be sent. Callers are served in turn."""
        if self.rate:
            start = max(self._paid_until, trio.current_time() - _BURST_SECONDS)
            self._paid_until = start + count / self.rate
            await trio.sleep_until(self._paid_until)
