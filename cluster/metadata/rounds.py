"""Sends requests to several drives with a single waiting task, and one timer for all deadlines (ADR 4).

Each quorum operation is a Round. Every reply calls `on_reply`, and the waiting task is woken once, when that callback
reports enough replies. Rounds use no nursery or cancel scope, because at thousands of operations per second those would
cost more than the operation itself.

A round outlasts its deadline while it can still succeed with drives that are in service, because only a drive's own
node can tell a slow disk from a hung one (ADR 86).
"""

import math
from collections import deque
from collections.abc import Callable, Sequence
from functools import partial

import trio

from cluster.base.request_waits import note_wait
from cluster.drives.drive import ANSWERING, Drive
from cluster.layout.position_set import PositionSet
from cluster.register.messages import Reply, Request, Withdraw

TICK_SECONDS = 0.02  # minimum interval between two checks of all rounds
# A callback may be late by this fraction of its delay, so that several share a wake-up.
_LATENESS = 0.25
_EXTENSION_SECONDS = 0.25  # by which a deadline is postponed at a time

# Called with a drive's index and its reply. Returns whether the round has enough replies.
OnReply = Callable[[int, Reply], bool]


class Round:
    """A collector of replies from several drives. Late replies still reach `on_reply` until `close` is called.

    `hedge_at` and `on_hedge` must be set before `wait` or from within `on_hedge`, because the timer only reads them at
    those times. `hedge_after` works at any time.
    """

    __slots__ = (
        "_begun",
        "_done",
        "_drives",
        "_is_late",
        "_is_worth_waiting",
        "_last",
        "_on_reply",
        "_task",
        "_timer",
        "_unanswered",
        "deadline",
        "hedge_at",
        "on_hedge",
        "shielded",
    )

    def __init__(self, drives: Sequence[Drive], on_reply: OnReply, timer: RoundTimer) -> None:
        self._drives = drives
        self._on_reply: OnReply | None = on_reply
        self._timer = timer
        self._done = False
        self._is_late = False
        self._task: trio.lowlevel.Task | None = None
        # For each drive that has yet to reply, the function that withdraws its request, if it is a read.
        self._unanswered: dict[int, Withdraw | None] = {}
        self._is_worth_waiting: Callable[[], bool] | None = None
        self._begun = 0.0
        self._last: int | None = None  # the drive whose reply has ended the wait
        self.deadline = 0.0
        self.hedge_at = 0.0
        self.on_hedge: Callable[[], None] | None = None
        # Set once the operation may have taken effect, after which it must not be cancelled.
        self.shielded = False

    def ask(self, index: int, request: Request) -> None:
        """Submits a request to drive `index`."""
        self._unanswered[index] = None
        withdraw = self._drives[index].submit(request, partial(self.answer, index))
        if withdraw is not None and index in self._unanswered:  # it may have replied already
            self._unanswered[index] = withdraw

    def answer(self, index: int, reply: Reply) -> None:
        """Handles the reply of drive `index`. Callers may also use it to inject a reply on a drive's behalf."""
        if self._on_reply is None:
            return
        self._unanswered.pop(index, None)
        if self._on_reply(index, reply) and not self._done:
            self._last = index
            self.finish()

    def finish(self) -> None:
        """Marks the round as done, and wakes the waiting task if there is one."""
        self._done = True
        if self._task is not None:
            task = self._task
            self._task = None
            trio.lowlevel.reschedule(task)

    @property
    def done(self) -> bool:
        """Whether the round has enough replies, or has expired."""
        return self._done

    @property
    def expected(self) -> int:
        """The bitmap of the drives that have yet to reply, and that are in service on a node that is up."""
        indexes = [index for index in self._unanswered if self._drives[index].state in ANSWERING]
        return PositionSet.of(indexes).bitmap

    @property
    def due(self) -> float:
        """The time at which the timer must next hedge or expire the round."""
        return self.deadline if self.on_hedge is None else min(self.deadline, self.hedge_at)

    def hedge_after(self, seconds: float, on_hedge: Callable[[], None]) -> None:
        """Replaces the hedge with one that is due `seconds` from now."""
        self.hedge_at = trio.current_time() + seconds
        self.on_hedge = on_hedge
        if self._task is not None:
            self._timer.add(self)

    def reopen(self) -> None:
        """Allows `wait` to be called again for further replies."""
        self._done = False

    def close(self) -> None:
        """Ignores further replies, withdraws unanswered reads, and breaks the reference cycle with the callbacks."""
        self._on_reply = None
        self.on_hedge = None
        while self._unanswered:
            _, withdraw = self._unanswered.popitem()
            if withdraw is not None:
                withdraw()

    def extend(self, now: float) -> bool:
        """Postpones the deadline if the round waits for slow drives, and returns whether it did."""
        if self._is_worth_waiting is None or now >= self._begun + self._timer.slow_seconds:
            return False
        self.deadline = now + _EXTENSION_SECONDS
        return self._is_worth_waiting()

    def expire(self) -> None:
        """Ends the wait. The timer calls this at the deadline."""
        if not self._done:
            self._is_late = True
            self.finish()

    async def wait(
        self, seconds: float, is_worth_waiting: Callable[[], bool] | None = None
    ) -> bool:
        """Waits for enough replies, and returns False on timeout.

        After `seconds`, it goes on while `is_worth_waiting` returns True, up to the timer's `slow_seconds`.
        A cancellation closes the round. It has no effect while `shielded` is set.
        """
        if self._done:
            return True
        self._is_late = False
        self._begun = trio.current_time()
        self.deadline = self._begun + seconds
        if not self._timer.add(self):
            return False
        self._task = trio.lowlevel.current_task()
        self._is_worth_waiting = is_worth_waiting

        def abort(_: object) -> trio.lowlevel.Abort:
            if self.shielded:
                return trio.lowlevel.Abort.FAILED
            self._task = None
            return trio.lowlevel.Abort.SUCCEEDED

        try:
            await trio.lowlevel.wait_task_rescheduled(abort)
            self._note_wait()
        except trio.Cancelled:
            self._note_wait()
            self.close()
            raise
        finally:
            self._is_worth_waiting = None
            self._timer.discard(self)
        return not self._is_late

    def _note_wait(self) -> None:
        """Charges the wait to the drive that has ended it, or else to one that has not replied."""
        index = next(iter(self._unanswered), None) if self._last is None else self._last
        self._last = None
        if index is not None:
            note_wait(self._drives[index].drive_id, trio.current_time() - self._begun)

    async def wait_for_rest(self, indexes: Sequence[int], seconds: float) -> list[int]:
        """Gives these drives `seconds` to reply after the round has got enough replies. Returns those that have not."""
        self.on_hedge = None
        deadline = trio.current_time() + seconds
        while not self._unanswered.keys().isdisjoint(indexes):
            self.reopen()
            if not await self.wait(deadline - trio.current_time()):
                break
        return [index for index in indexes if index in self._unanswered]


class RoundTimer:
    """A single task that expires all rounds at their deadlines, and hedges those that wait too long.

    It wakes only when something is due, because a wake-up costs a tenth as much CPU as a small PUT.
    """

    def __init__(self, slow_seconds: float = 0.0) -> None:
        """`slow_seconds` is the longest that a round waits in all if it needs slow drives that are in service."""
        self.slow_seconds = slow_seconds
        self._rounds: dict[Round, None] = {}
        self._calls: deque[tuple[float, Callable[[], None]]] = deque()  # with their due times
        self._slack = 0.0  # seconds by which callbacks may be late
        self._sleep = trio.CancelScope()  # its deadline wakes the task
        self._checked_at = -math.inf
        self._due = math.inf  # the earliest time at which a round or a callback is due
        self._is_stopped = False

    def add(self, waiting: Round) -> bool:
        """Tracks a round until `discard`. Returns False if the timer has stopped."""
        if self._is_stopped:
            return False
        self._rounds[waiting] = None
        self._wake_by(waiting.due)
        return True

    def discard(self, waiting: Round) -> None:
        """Forgets a round that has ended."""
        self._rounds.pop(waiting, None)

    def call_later(self, seconds: float, call: Callable[[], None]) -> None:
        """Calls `call` after about `seconds`. All callers must use the same delay, which keeps the queue in order."""
        due = trio.current_time() + seconds
        self._slack = seconds * _LATENESS
        self._calls.append((due, call))
        self._wake_by(due + self._slack)

    def _wake_by(self, due: float) -> None:
        """Makes the timer's task wake at the Trio time `due`, but no sooner than TICK_SECONDS after its last check."""
        if due < self._due:
            self._due = due
            self._sleep.deadline = max(due, self._checked_at + TICK_SECONDS)

    async def run(self) -> None:
        """Checks all rounds whenever one is due. Runs until cancelled.

        On exit it expires all rounds, because the shielded rounds of commits would otherwise block the node's shutdown.
        """
        self._is_stopped = False
        try:
            while True:
                self._check(trio.current_time())
                with self._sleep:
                    await trio.sleep_forever()
        finally:
            self._is_stopped = True
            for waiting in list(self._rounds):
                waiting.expire()

    def _check(self, now: float) -> None:
        """Runs the callbacks and hedges that are due, expires overdue rounds, and schedules the next check."""
        self._sleep = trio.CancelScope()
        self._checked_at = now
        self._due = math.inf
        while self._calls and self._calls[0][0] <= now:
            _, call = self._calls.popleft()
            call()
        if self._calls:
            self._wake_by(self._calls[0][0] + self._slack)
        for waiting in list(self._rounds):
            if waiting.on_hedge is not None and now >= waiting.hedge_at:
                hedge = waiting.on_hedge
                waiting.on_hedge = None
                hedge()
            if now >= waiting.deadline and not waiting.extend(now):
                waiting.expire()
            else:
                self._wake_by(waiting.due)
