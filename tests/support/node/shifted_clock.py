"""A runtime whose wall clock is wrong."""

import attrs

from tests.support.objects.local_store import ThreadRuntime


@attrs.define
class ShiftedRuntime(ThreadRuntime):
    """The machine, with a wall clock that is wrong."""

    ahead_ms: int = 0
    jumped_ms: int = 0  # unlike `ahead_ms`, it does not move the steady clock

    def wall_ms(self):
        return super().wall_ms() + self.ahead_ms + self.jumped_ms

    def steady_ms(self):
        return self.wall_ms() - self.jumped_ms
