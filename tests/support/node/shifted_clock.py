"""A runtime whose wall clock is wrong."""

import attrs

from tests.support.objects.local_store import ThreadRuntime


@attrs.define
class ShiftedRuntime(ThreadRuntime):
    """The machine, with a wall clock that is wrong."""

    ahead_ms: int = 0

    def wall_ms(self):
        return super().wall_ms() + self.ahead_ms
