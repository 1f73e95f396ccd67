"""Decides what the failures of a target mean, and when a message becomes a dead letter. Pure.

An outage, however long, must make no dead letters, and a message that the target cannot handle must not hold up the
others. A target that fails with status 500 does not say which of the two is the case. A failure therefore counts
against a message only if the target has accepted another message since the previous attempt.
"""

from collections import OrderedDict
from typing import NamedTuple

MAX_STRIKES = 5  # failures that count against a message, until it becomes a dead letter
_FAILURES_OF_OUTAGE = 16  # in a row, after which the rest of a batch is not tried
_FIRST_PAUSE_SECONDS = 0.5
_LONGEST_PAUSE_SECONDS = 30.0
_REMEMBERED = 10_000  # messages


class _Failure(NamedTuple):
    """The last failure of a message."""

    number: int  # among all failures
    accepted: int  # the messages that the target had accepted until then
    strikes: int


class DeliveryAttempts:
    """What one node remembers of its attempts to deliver to one target. Forgetting causes only further attempts."""

    def __init__(self) -> None:
        self._accepted = 0
        self._failures_in_a_row = 0
        self._fruitless_batches = 0
        self._finished = OrderedDict[str, None]()
        self._failed = OrderedDict[str, _Failure]()
        self._failures = 0

    def is_finished(self, message_id: str) -> bool:
        """Returns whether a message needs no attempt, because it comes again only with the rest of its batch."""
        return message_id in self._finished

    def rank(self, message_id: str) -> int:
        """Returns a sort key that puts recent failures last, so that a batch that is cut short still makes progress."""
        last = self._failed.get(message_id)
        return 0 if last is None else last.number

    def note_accepted(self, message_id: str) -> None:
        """Records that the target has confirmed a message."""
        self._accepted += 1
        self._failures_in_a_row = 0
        self._fruitless_batches = 0
        self._failed.pop(message_id, None)
        _remember(self._finished, message_id, None)

    def note_failed(self, message_id: str) -> bool:
        """Records a MessageFailedError, and returns whether the message is to become a dead letter."""
        self._failures_in_a_row += 1
        self._failures += 1
        last = self._failed.pop(message_id, None)
        strikes = 0
        if last is not None:
            strikes = last.strikes
            if self._accepted > last.accepted:  # the target works for other messages
                strikes += 1
        if strikes < MAX_STRIKES:
            _remember(self._failed, message_id, _Failure(self._failures, self._accepted, strikes))
        return strikes >= MAX_STRIKES

    @property
    def suggest_outage(self) -> bool:
        """Whether so many attempts have failed in a row that the rest of the batch should wait."""
        return self._failures_in_a_row >= _FAILURES_OF_OUTAGE

    def take_pause(self) -> float:
        """Returns the seconds to wait after a batch that has suggested an outage, and allows new attempts."""
        pause = _FIRST_PAUSE_SECONDS * (1 << min(self._fruitless_batches, 16))
        self._failures_in_a_row = 0
        self._fruitless_batches += 1
        return min(pause, _LONGEST_PAUSE_SECONDS)


def _remember[T](known: OrderedDict[str, T], message_id: str, value: T) -> None:
    known[message_id] = value
    if len(known) > _REMEMBERED:
        known.popitem(last=False)
