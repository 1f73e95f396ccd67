"""Closes a disruption budget by readiness, for a guard that cannot withdraw the permits. Pure.

One unready pod closes the budget for the others, and can itself be evicted. Two close it for all. The guards decide at
different moments, so none may become ready merely because it expects another to take over.
"""

import math
from collections.abc import Sequence

import attrs

_HANDOVER_SECONDS = 30.0  # for the next round of another guard, and for its readiness probe to fail


@attrs.define
class ReadinessFence:
    """The decisions of the pod `name` during one period in which the store cannot spare every pod.

    `stays_out` is set for a pod that may be the cause, such as one that has just started.
    """

    _name: str
    _stays_out: bool = False
    _last_spare: str | None = attrs.field(init=False, default=None)
    _helps_until: float = attrs.field(init=False, default=-math.inf)

    def must_be_unready(self, names: Sequence[str], spare: str | None, now: float) -> bool:
        """Decides one round. `names` has all pods, those that are down first. `spare` is the first dispensable one."""
        if spare is not None:
            self._last_spare = spare
            if spare == self._name:
                self._stays_out = True
        else:
            order = sorted(names, key=lambda name: name != self._last_spare)
            # Two unready pods close the budget for all, but one pod must remain ready.
            helpers = order[: min(2, len(order) - 1)]
            if self._name in helpers:
                self._helps_until = now + _HANDOVER_SECONDS
        return self._stays_out or now < self._helps_until
