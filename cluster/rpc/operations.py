"""The pure bookkeeping of unanswered register operations for one peer. RegisterStream does the I/O."""

import math
from collections.abc import Callable, Iterator, Sequence
from typing import Any

import attrs

from cluster.base.ids import DriveId, RowKey
from cluster.base.wire import WireError
from cluster.drives.drive import DriveState
from cluster.register.messages import WITHDRAWN, Accept, Failed, Learn, Query, Request
from cluster.rpc import messages as rpc
from cluster.rpc.register_codec import check_row_keys, fit_bounds

type StreamRequest = Request | rpc.StoreShard | rpc.WithdrawRead
# Gets a Reply, or else ShardStored if the request is a StoreShard.
type OnAnswer = Callable[[Any], None]
_CACHED_SECONDS = 0.02  # the answer to a younger Query is probably on its way


@attrs.define
class _Operation:
    drive: DriveId
    request: StreamRequest
    reply: OnAnswer
    since: float


class OpenOperations:
    """The outstanding operations, numbered in order of submission. Each gets one reply or expires."""

    def __init__(self, set_state: Callable[[DriveId, DriveState | None], None]) -> None:
        """`set_state` is called with the drive state that each answer carries."""
        self._set_state = set_state
        self._open: dict[int, _Operation] = {}
        self._one_way: list[tuple[DriveId, StreamRequest]] = []  # operations that need no answer
        self._accepting: dict[RowKey, int] = {}  # the number of each row's latest open ACCEPT
        self._learning: set[RowKey] = set()  # the rows of the LEARNs in `_one_way`
        self._next_number = 0  # the number that the next operation gets
        self._first_unsent = 0  # the lowest number that `take` has not returned
        self._next_at_idle_check = 0  # see `is_idle`
        self._oldest: int | None = None  # the first open operation after the last call of `forget`
        self._advanced_at = -math.inf  # when `forget` last found that one answered

    def __len__(self) -> int:
        """Returns the number of queued and unanswered operations."""
        return len(self._open) + len(self._one_way)

    def add(self, drive: DriveId, request: StreamRequest, reply: OnAnswer, now: float) -> int:
        """Queues an operation whose answer is passed to `reply`, and returns its number."""
        number = self._next_number
        self._next_number += 1
        self._open[number] = _Operation(drive, request, reply, now)
        if isinstance(request, Accept):
            self._accepting[request.row] = number
        return number

    def withdraw(self, number: int, now: float) -> None:
        """Withdraws a read. If it has not been sent, it fails at once with WITHDRAWN.

        Otherwise the peer is told, except for a recent Query, whose answer is probably on its way. The operation stays
        open, because the peer answers it in any case.
        """
        operation = self._open.get(number)
        if operation is None:
            return
        if number >= self._first_unsent:
            self._remove(number).reply(Failed(WITHDRAWN))
        elif not isinstance(operation.request, Query) or now - operation.since > _CACHED_SECONDS:
            self.tell(operation.drive, rpc.WithdrawRead(number))

    def tell(self, drive: DriveId, request: StreamRequest) -> None:
        """Queues an operation that needs no answer, and may therefore be delayed for batching."""
        self._one_way.append((drive, request))
        if isinstance(request, Learn):
            self._learning.add(request.row)

    def is_writing(self, row: RowKey) -> bool:
        """Returns whether an ACCEPT for this row is unanswered, or a LEARN unsent."""
        return row in self._accepting or row in self._learning

    def is_idle(self) -> bool:
        """Returns whether no operation is outstanding and none was added since the previous call."""
        was_used = self._next_at_idle_check != self._next_number
        self._next_at_idle_check = self._next_number
        return not was_used and not len(self)

    @property
    def has_unsent(self) -> bool:
        """Whether any operation has yet to be sent."""
        return self.is_urgent or bool(self._one_way)

    @property
    def awaits_answers(self) -> bool:
        """Whether an operation that was sent has yet to be answered."""
        oldest = next(iter(self._open), None)
        return oldest is not None and oldest < self._first_unsent

    @property
    def is_urgent(self) -> bool:
        """Whether an operation that needs an answer has yet to be sent."""
        return self._first_unsent < self._next_number

    def take(self) -> list[rpc.RegisterCall]:
        """Returns the operations added since the last call. A request for several drives is listed once."""
        # A proposer submits the same message object to all drives.
        groups: dict[int, tuple[StreamRequest, list[tuple[bytes, int | None]]]] = {}
        one_way = self._one_way
        self._one_way = []
        self._learning.clear()
        for drive, request in one_way:
            _, drives = groups.setdefault(id(request), (request, []))
            drives.append((drive, None))
        for number in range(self._first_unsent, self._next_number):
            operation = self._open.get(number)
            if operation is not None:
                request = operation.request
                _, drives = groups.setdefault(id(request), (request, []))
                drives.append((operation.drive, number))
        self._first_unsent = self._next_number
        return [
            rpc.RegisterCall(tuple(drives), fit_bounds(request))
            for request, drives in groups.values()
        ]

    def answer(self, answer: rpc.Answer) -> None:
        """Passes an answer to its operation's callback. Raises WireError if it is invalid or unsolicited."""
        operation = self._open.get(answer.number)
        if operation is None:
            if answer.number >= self._first_unsent:
                raise WireError("an answer to an unknown operation")
            return  # the operation has expired
        reply = answer.reply
        if not isinstance(reply, rpc.ShardStored):
            check_row_keys(reply)
        elif not isinstance(operation.request, rpc.StoreShard):
            raise WireError("ShardStored is not a valid answer to a register message")
        self._remove(answer.number)
        self._set_state(operation.drive, answer.state)
        operation.reply(reply)

    def fail(self, reason: str, calls: Sequence[rpc.RegisterCall] | None = None) -> None:
        """Answers the given operations with Failed or, if `calls` is None, all operations including unsent ones.

        The operations may nevertheless have taken effect.
        """
        if calls is None:
            self._first_unsent = self._next_number
            self._one_way.clear()
            self._learning.clear()
            numbers = list(self._open)
        else:
            numbers = list(_numbers(calls))
        for number in numbers:
            if number in self._open:
                self._remove(number).reply(Failed(reason))

    def forget(self, now: float, seconds: float) -> None:
        """Drops the operations that have waited for `seconds`, counted from when the oldest one was last answered.

        A queue that advances is slow rather than stuck, so nothing in it expires. Only a StoreShard gets a reply,
        because the rounds that wait for other operations have deadlines of their own.
        """
        if self._oldest is not None and self._oldest not in self._open:
            self._advanced_at = now
        while self._open:
            number = next(iter(self._open))
            waits_since = max(self._open[number].since, self._advanced_at)
            if waits_since >= now - seconds:
                break
            operation = self._remove(number)
            if isinstance(operation.request, rpc.StoreShard):
                operation.reply(Failed("the node did not confirm the shard in time"))
        self._oldest = next(iter(self._open), None)

    def _remove(self, number: int) -> _Operation:
        """Removes an open operation and returns it. It does not call its `reply`."""
        operation = self._open.pop(number)
        request = operation.request
        if isinstance(request, Accept) and self._accepting.get(request.row) == number:
            del self._accepting[request.row]
        return operation


def _numbers(calls: Sequence[rpc.RegisterCall]) -> Iterator[int]:
    """Yields the numbers of those operations that expect an answer."""
    return (number for call in calls for _, number in call.drives if number is not None)
