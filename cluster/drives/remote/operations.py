"""Keeps the register operations that the drives of a peer have not answered. Pure; RemoteNode sends and receives."""

from collections.abc import Callable, Iterator, Sequence

import attrs

from cluster.base.ids import DriveId
from cluster.base.wire import WireError
from cluster.drives.drive import DriveState
from cluster.drives.remote import messages as rpc
from cluster.drives.remote.register_codec import pack_request, unpack_reply
from cluster.register.messages import Failed, ReplyTo, Request


@attrs.define
class _Operation:
    drive: DriveId
    request: Request
    reply: ReplyTo
    since: float


class OpenOperations:
    """The operations by number, in the order in which they were submitted. Each gets one reply, or is forgotten."""

    def __init__(self, set_state: Callable[[DriveId, DriveState | None], None]) -> None:
        """`set_state` gets what each answer tells of its drive."""
        self._set_state = set_state
        self._open: dict[int, _Operation] = {}
        self._told: list[tuple[DriveId, Request]] = []  # nobody waits for the answers
        self._next = self._unsent = 0  # numbers; those from `_unsent` on were not taken yet
        self._seen = 0  # the next number when `is_idle` was last asked

    def __len__(self) -> int:
        """How many operations wait."""
        return len(self._open) + len(self._told)

    def add(self, drive: DriveId, request: Request, reply: ReplyTo, now: float) -> None:
        """Adds an operation of a drive."""
        self._open[self._next] = _Operation(drive, request, reply, now)
        self._next += 1

    def tell(self, drive: DriveId, request: Request) -> None:
        """Adds an operation whose answer nobody waits for. It may wait for others to go with."""
        self._told.append((drive, request))

    def is_idle(self) -> bool:
        """Whether nothing waits, and nothing was added since this was last asked."""
        seen, self._seen = self._seen, self._next
        return seen == self._next and not len(self)

    @property
    def has_unsent(self) -> bool:
        """Whether there is anything to take."""
        return self.is_urgent or bool(self._told)

    @property
    def is_urgent(self) -> bool:
        """Whether somebody waits for what there is to take."""
        return self._unsent < self._next

    def take(self) -> list[rpc.RegisterCall]:
        """Returns the operations added since the last call. A request for several drives is listed once."""
        # A proposer submits the same message object to all drives.
        groups: dict[int, tuple[Request, list[tuple[bytes, int | None]]]] = {}
        told, self._told = self._told, []
        for drive, request in told:
            groups.setdefault(id(request), (request, []))[1].append((drive, None))
        for number in range(self._unsent, self._next):
            operation = self._open.get(number)
            if operation is not None:
                request = operation.request
                _, drives = groups.setdefault(id(request), (request, []))
                drives.append((operation.drive, number))
        self._unsent = self._next
        return [
            rpc.RegisterCall(tuple(drives), pack_request(request))
            for request, drives in groups.values()
        ]

    def answer(self, answer: rpc.Answer) -> None:
        """Hands an answer to who waits for it. Raises WireError."""
        operation = self._open.get(answer.number)
        if operation is not None:
            reply = unpack_reply(answer.reply)
            del self._open[answer.number]
            self._set_state(operation.drive, answer.state)
            operation.reply(reply)
        elif answer.number >= self._unsent:  # others were forgotten
            raise WireError("an answer to no operation")

    def fail(self, reason: str, calls: Sequence[rpc.RegisterCall] | None = None) -> None:
        """Answers these operations with Failed; None: all, those included that were not taken yet.

        They may have taken effect.
        """
        if calls is None:
            self._unsent = self._next
            self._told.clear()
        numbers = list(self._open) if calls is None else list(_numbers(calls))
        for number in numbers:
            operation = self._open.pop(number, None)
            if operation is not None:
                operation.reply(Failed(reason))

    def forget(self, before: float) -> None:
        """Forgets the operations that were submitted before a time: nobody waits for them any more."""
        while self._open:
            number = next(iter(self._open))
            if self._open[number].since >= before:
                break
            del self._open[number]


def _numbers(calls: Sequence[rpc.RegisterCall]) -> Iterator[int]:
    return (number for call in calls for _, number in call.drives if number is not None)
