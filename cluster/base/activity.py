"""Lets the background tasks of a node skip their rounds while nothing happens in the cluster.

Work for these tasks arises from a few kinds of events, which all count as *activity*: a commit on any drive, a row
that a drive finds missing, a new layout or system document, and a change in the state of a drive or a peer. The commits
of other nodes show in the watermarks of their pongs. Activity only says that a round is worth its cost. Each task still
finds its work in the queues and the layout, so a wake-up that is missed delays the work by a minute at most.
"""

from collections.abc import Callable
from enum import Enum, auto

import trio

from cluster.base.wakeups import seconds_to_beat

LONGEST_REST_SECONDS = 60.0  # the safety net; at this interval, all tasks run a round in any case
_OUTAGE_SHARE = 0.2  # of the time since the last activity, for which a task rests during an outage


class ClusterCondition(Enum):
    """Decides how long tasks rest. Unless it is steady, much work depends on time, or on other nodes."""

    STEADY = auto()
    OUTAGE = auto()  # a node or a needed drive is down, which may last for days
    CHANGING = auto()  # a change of the layout is in progress, so no task rests


class ActivitySignal:
    """The signal that background work may have arisen. Use it only on the Trio thread.

    Attributes:
        condition: Returns the present condition of the cluster.
    """

    def __init__(self) -> None:
        self.condition: Callable[[], ClusterCondition] = lambda: ClusterCondition.STEADY
        self._next = trio.Event()

    def note(self) -> None:
        """Ends the current or else the next rest of every task. It is cheap enough to call for each commit."""
        self._next.set()

    def next_event(self) -> trio.Event:
        """Returns an event that the next call of `note` sets."""
        if self._next.is_set():
            self._next = trio.Event()
        return self._next


class ActivityWatch:
    """The view that one task has of the activity. Create it before the task's first round."""

    def __init__(self, activity: ActivitySignal) -> None:
        self._activity = activity
        self._noted = activity.next_event()
        self._quiet_since = trio.current_time()

    async def rest(self) -> None:
        """Waits until there has been activity since the last rest ended, for at most `LONGEST_REST_SECONDS`.

        Call it after a round that has left no work, and before the usual interval, which limits the rate of rounds.
        """
        seconds = seconds_to_beat(LONGEST_REST_SECONDS)
        condition = self._activity.condition()
        if condition is ClusterCondition.CHANGING:
            seconds = 0.0
        elif condition is ClusterCondition.OUTAGE:
            seconds = min(seconds, _OUTAGE_SHARE * (trio.current_time() - self._quiet_since))
        with trio.move_on_after(seconds):
            await self._noted.wait()
        if self._noted.is_set():
            self._quiet_since = trio.current_time()
        self._noted = self._activity.next_event()
