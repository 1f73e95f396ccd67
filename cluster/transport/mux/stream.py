"""Implements one end of a stream over a connection to a peer, for every kind of connection."""

import operator
from collections import deque
from typing import Any, Protocol

import trio

from cluster.transport.base import CallStream, Take

READ_BYTES = 256 * 1024  # what one receive_some returns at most, unless it is asked for less


class Carrier(Protocol):
    """A connection that carries streams. Its methods never wait, and accept that the connection is lost."""

    def capacity(self, stream: "PeerStream") -> int:
        """How many bytes the stream may send now. At 0, its `wake_sender` is called when there is capacity."""
        ...

    def send(
        self, stream: "PeerStream", data: memoryview, *, end: bool, at_once: bool = False
    ) -> None:
        """Copies and sends at most `capacity` bytes. With `end`, they are the last.

        `at_once`: they are not to wait for those of other streams.
        """
        ...

    def consumed(self, stream: "PeerStream", count: int) -> None:
        """Counts bytes that the reader has taken."""
        ...

    def close_stream(self, stream: "PeerStream") -> None:
        """Closes the stream in both directions. What was sent still arrives."""
        ...

    def reset_stream(self, stream: "PeerStream") -> None:
        """Resets the stream. What is on its way is lost."""
        ...


class Waiter:
    """Lets one task sleep until another wakes it."""

    __slots__ = ("_task",)

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None

    async def sleep(self) -> None:
        """Sleeps until `wake`. Check first whether there is anything to wait for."""
        self._task = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(self._abort)

    def wake(self) -> None:
        """Wakes the task, if there is one."""
        task, self._task = self._task, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: Any) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


class PeerStream(CallStream):
    """Implements CallStream.

    A close in a cancelled task resets the stream, as trio.aclose_forcefully does.
    """

    def __init__(self, carrier: Carrier, number: int) -> None:
        """`number` is the carrier's name for the stream."""
        self.number = number
        self._carrier = carrier
        self._received: deque[bytes | memoryview] = deque()
        self._take_all: Take | None = None  # see `deliver`
        self._has_enough = False  # and so has no further use for it
        self._failure: Exception | None = None  # of that
        self._unread = 0
        self.broken = ""  # why neither side can use it
        self.peer_has_ended = False
        self.has_ended = False
        self.is_deaf = False  # the peer reads no more
        self.is_closed = False
        self._is_sending = self._is_receiving = False
        self._sender, self._receiver = Waiter(), Waiter()

    # -- what the connection tells

    def feed(self, data: bytes | memoryview) -> None:
        """Takes bytes that have arrived."""
        if self.is_closed or self._failure is not None:
            self._carrier.consumed(self, len(data))
        elif self._take_all is not None:
            self._carrier.consumed(self, len(data))
            try:
                if self._take_all(data):
                    self._take_all, self._has_enough = None, True
                    self._receiver.wake()
            except Exception as error:  # noqa: BLE001 - `deliver` raises it, in the task whose work this is
                self._failure = error
                self._receiver.wake()
        else:
            self._received.append(data)
            self._unread += len(data)
            self._receiver.wake()

    def note_end(self) -> None:
        """Notes that the peer sends nothing more."""
        self.peer_has_ended = True
        self._receiver.wake()

    def note_deaf(self) -> None:
        """Notes that the peer reads no more."""
        self.is_deaf = True
        self._sender.wake()

    def break_off(self, reason: str) -> None:
        """Ends the stream after a reset or the loss of its connection."""
        self.broken = self.broken or reason
        self._receiver.wake()
        self._sender.wake()

    def wake_sender(self) -> None:
        """Wakes the sending task, because it may send again."""
        self._sender.wake()

    # -- sending

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """See trio.abc.SendStream."""
        self._begin_sending()
        try:
            self._check_sender()
            view = memoryview(data).cast("B")
            at = 0
            while at < len(view):
                capacity = self._carrier.capacity(self)
                if capacity > 0:
                    self._carrier.send(self, view[at : at + capacity], end=False)
                    at += capacity
                else:
                    await self._sender.sleep()
                self._check_sender()
            await trio.lowlevel.checkpoint()
            if self.is_closed:
                raise trio.ClosedResourceError("the stream was closed meanwhile")
        finally:
            self._is_sending = False

    def send_now(self, data: bytes) -> bool:
        """See CallStream."""
        if self._is_sending or len(data) > self._carrier.capacity(self):
            return False
        self._check_sender()
        self._carrier.send(self, memoryview(data), end=False, at_once=True)
        return True

    async def wait_send_all_might_not_block(self) -> None:
        """See trio.abc.SendStream."""
        self._begin_sending()
        try:
            self._check_sender()
            await trio.lowlevel.checkpoint()
            self._check_sender()
            while self._carrier.capacity(self) <= 0:
                await self._sender.sleep()
                self._check_sender()
        finally:
            self._is_sending = False

    async def send_eof(self) -> None:
        """See trio.abc.HalfCloseableStream."""
        self._begin_sending()
        try:
            if self.is_closed or not self.has_ended:
                self._check_sender()
                self.has_ended = True
                self._carrier.send(self, memoryview(b""), end=True)
            await trio.lowlevel.checkpoint()
        finally:
            self._is_sending = False

    def _begin_sending(self) -> None:
        if self._is_sending:
            raise trio.BusyResourceError("another task sends")
        self._is_sending = True

    def _check_sender(self) -> None:
        if self.is_closed or self.has_ended:
            raise trio.ClosedResourceError("nothing more can be sent")
        if self.broken or self.is_deaf:
            raise trio.BrokenResourceError(self.broken or "the peer has closed the stream")

    # -- receiving

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """See trio.abc.ReceiveStream."""
        limit = READ_BYTES if max_bytes is None else operator.index(max_bytes)
        if limit < 1:
            raise ValueError("max_bytes must be positive")
        self._begin_receiving()
        try:
            if self._received or self.is_closed or self.broken or self.peer_has_ended:
                await trio.lowlevel.checkpoint()  # otherwise there is one in the wait
            while not self._received:
                if self.is_closed:
                    raise trio.ClosedResourceError("the stream was closed")
                if self.peer_has_ended:
                    return b""
                if self.broken:
                    raise trio.BrokenResourceError(self.broken)
                await self._receiver.sleep()
            return self._take(limit)
        finally:
            self._is_receiving = False

    async def deliver(self, take: Take) -> None:
        """See CallStream."""
        self._begin_receiving()
        try:
            while self._received:
                if take(self._take(READ_BYTES)):
                    return
            self._take_all, self._has_enough = take, False
            while not (self.is_closed or self.broken or self.peer_has_ended or self._failure):
                await self._receiver.sleep()
                if self._has_enough:
                    return
        finally:
            self._take_all, self._is_receiving = None, False
        if self._failure is not None:
            raise self._failure
        if self.is_closed:
            raise trio.ClosedResourceError("the stream was closed")
        if not self.peer_has_ended:
            raise trio.BrokenResourceError(self.broken)

    def _begin_receiving(self) -> None:
        if self._is_receiving:
            raise trio.BusyResourceError("another task receives")
        self._is_receiving = True

    def _take(self, limit: int) -> bytes:
        received = self._received
        taken = [received.popleft()]
        size = len(taken[0])
        while received and size + len(received[0]) <= limit:
            taken.append(received.popleft())
            size += len(taken[-1])
        data = taken[0] if len(taken) == 1 else b"".join(taken)
        if not isinstance(data, bytes):
            data = bytes(data)
        if size > limit:
            received.appendleft(data[limit:])
            data, size = data[:limit], limit
        self._unread -= size
        self._carrier.consumed(self, size)
        return data

    # -- the end

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        if self.is_closed:
            await trio.lowlevel.checkpoint()
            return
        self.is_closed = True
        self._received.clear()
        unread, self._unread = self._unread, 0
        self._sender.wake()
        self._receiver.wake()
        self._carrier.consumed(self, unread)
        try:
            await trio.lowlevel.checkpoint()
        except trio.Cancelled:
            self._carrier.reset_stream(self)
            raise
        self._carrier.close_stream(self)
