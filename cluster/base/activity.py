"""Lets the background tasks of a node skip their rounds while nothing happens in the cluster.

Work for these tasks arises from a few kinds of events, which all count as *activity*: a commit on any drive, a row
that a drive finds missing, a new layout or system document, and a change in the state of a drive or a peer. The commits
of other nodes show in the watermarks of their pongs. Activity only says that a round is worth its cost. Each task still
finds its work in the queues and the layout, so a wake-up that is missed delays the work by a minute at most.
"""

from collections.abc import Callable

import trio

from cluster.base.wakeups import seconds_to_beat

LONGEST_REST_SECONDS = 60.0  # the safety net; at this interval, all tasks run a round in any case
_UNSTEADY_SHARE = (
    0.2  # of the time since the last activity, for which a task rests in an unsteady cluster
)


class ActivitySignal:
    """The signal that background work may have arisen. Use it only on the Trio thread.

    Attributes:
        is_steady: Returns False while the cluster has a fault or changes its shape. Rests are short then at first,
            because much of that work depends on the passing of time, or on the progress of other nodes.
    """

    def __init__(self) -> None:
        self.is_steady: Callable[[], bool] = lambda: True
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
        if not self._activity.is_steady():
            seconds = min(seconds, _UNSTEADY_SHARE * (trio.current_time() - self._quiet_since))
        with trio.move_on_after(seconds):
            await self._noted.wait()
        if self._noted.is_set():
            self._quiet_since = trio.current_time()
        self._noted = self._activity.next_event()
