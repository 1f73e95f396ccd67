"""One endpoint of a multiplexed stream, independent of the underlying connection."""

import operator
from collections import deque
from typing import Any, Protocol

import trio
from trio.abc import HalfCloseableStream

from cluster.transport.base import CallStream, Take

READ_BYTES = 256 * 1024  # the default limit of receive_some


class Carrier(Protocol):
    """A connection that carries streams. Its methods never wait, and may be called after the connection is lost."""

    def capacity(self, stream: PeerStream) -> int:
        """Returns how many bytes the stream may send now. If none, its `wake_sender` is called when that changes."""
        ...

    def send(self, stream: PeerStream, data: memoryview, *, end: bool) -> None:
        """Copies and sends at most `capacity` bytes. `end` half-closes the stream after them."""
        ...

    def send_now(self, stream: PeerStream, data: bytes, *, close: bool) -> None:
        """Sends at most `capacity` bytes without waiting for other streams. With `close`, the same write closes it."""
        ...

    def consumed(self, stream: PeerStream, count: int) -> None:
        """Records that the reader has consumed `count` bytes."""
        ...

    def close_stream(self, stream: PeerStream) -> None:
        """Closes the stream in both directions. Data that was already sent is still delivered."""
        ...

    def reset_stream(self, stream: PeerStream) -> None:
        """Resets the stream. Data in flight may be lost."""
        ...


class Waiter:
    """A lightweight, reusable event for a single waiting task."""

    __slots__ = ("_task",)

    def __init__(self) -> None:
        self._task: trio.lowlevel.Task | None = None

    async def sleep(self) -> None:
        """Sleeps until the next `wake`. Earlier calls of `wake` are not remembered, so check the condition first."""
        self._task = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(self._abort)

    def wake(self) -> None:
        """Wakes the task, if there is one."""
        task = self._task
        self._task = None
        if task is not None:
            trio.lowlevel.reschedule(task)

    def _abort(self, _: Any) -> trio.lowlevel.Abort:
        self._task = None
        return trio.lowlevel.Abort.SUCCEEDED


class PeerStream(CallStream, HalfCloseableStream):
    """A CallStream on a Carrier.

    Closing it in a cancelled task, as trio.aclose_forcefully does, resets the stream.
    """

    def __init__(self, carrier: Carrier, number: int) -> None:
        """`number` identifies the stream within its carrier."""
        self.number = number
        self._carrier = carrier
        self._received: deque[bytes | memoryview] = deque()
        self._callback: Take | None = None  # see `deliver`
        self._callback_done = False  # the callback has returned True
        self._failure: Exception | None = None  # raised by the callback
        self._unread = 0
        self.broken = ""  # why the stream was aborted; empty if it was not
        self.peer_has_ended = False
        self.has_ended = False
        self.peer_stopped_reading = False
        self.is_closed = False
        self._is_sending = self._is_receiving = False
        self._sender = Waiter()
        self._receiver = Waiter()

    # -- called by the carrier

    def feed(self, data: bytes | memoryview) -> None:
        """Passes received bytes to the callback of `deliver`, or else buffers them. A closed stream discards them."""
        if self.is_closed or self._failure is not None:
            self._carrier.consumed(self, len(data))
        elif self._callback is not None:
            self._carrier.consumed(self, len(data))
            try:
                if self._callback(data):
                    self._callback = None
                    self._callback_done = True
                    self._receiver.wake()
            except Exception as error:  # noqa: BLE001 - re-raised by `deliver` in its own task
                self._failure = error
                self._receiver.wake()
        else:
            self._received.append(data)
            self._unread += len(data)
            self._receiver.wake()

    def note_end(self) -> None:
        """Records that the peer has finished sending."""
        self.peer_has_ended = True
        self._receiver.wake()

    def note_stopped_reading(self) -> None:
        """Records that the peer has stopped reading."""
        self.peer_stopped_reading = True
        self._sender.wake()

    def abort(self, reason: str) -> None:
        """Aborts the stream after a reset or the loss of its connection."""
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
            sent = 0
            while sent < len(view):
                capacity = self._carrier.capacity(self)
                if capacity > 0:
                    self._carrier.send(self, view[sent : sent + capacity], end=False)
                    sent += capacity
                else:
                    await self._sender.sleep()
                self._check_sender()
            await trio.lowlevel.checkpoint()
            if self.is_closed:
                raise trio.ClosedResourceError("the stream was closed meanwhile")
        finally:
            self._is_sending = False

    def send_now(self, data: bytes, *, close: bool = False) -> bool:
        """See CallStream."""
        if self._is_sending or len(data) > self._carrier.capacity(self):
            return False
        self._check_sender()
        self._carrier.send_now(self, data, close=close)
        if close:
            self._mark_closed()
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
        """Marks the stream as in use by a sender. Raises trio.BusyResourceError if it already is."""
        if self._is_sending:
            raise trio.BusyResourceError("another task is sending")
        self._is_sending = True

    def _check_sender(self) -> None:
        """Raises Trio's error for a stream on which nothing more can be sent."""
        if self.is_closed or self.has_ended:
            raise trio.ClosedResourceError("nothing more can be sent")
        if self.broken or self.peer_stopped_reading:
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
                await trio.lowlevel.checkpoint()  # otherwise the wait below is the checkpoint
            while not self._received:
                if self.is_closed:
                    raise trio.ClosedResourceError("the stream was closed")
                if self.peer_has_ended:
                    return b""
                if self.broken:
                    raise trio.BrokenResourceError(self.broken)
                await self._receiver.sleep()
            return self._pop_received(limit)
        finally:
            self._is_receiving = False

    async def deliver(self, take: Take) -> None:
        """See CallStream."""
        self._begin_receiving()
        try:
            while self._received:
                data = self._received.popleft()
                self._unread -= len(data)
                self._carrier.consumed(self, len(data))
                if take(data):
                    return
            self._callback = take
            self._callback_done = False
            while not (self.is_closed or self.broken or self.peer_has_ended or self._failure):
                await self._receiver.sleep()
                if self._callback_done:
                    return
        finally:
            self._callback = None
            self._is_receiving = False
        if self._failure is not None:
            raise self._failure
        if self.is_closed:
            raise trio.ClosedResourceError("the stream was closed")
        if not self.peer_has_ended:
            raise trio.BrokenResourceError(self.broken)

    def _begin_receiving(self) -> None:
        """Marks the stream as in use by a receiver. Raises trio.BusyResourceError if it already is."""
        if self._is_receiving:
            raise trio.BusyResourceError("another task is receiving")
        self._is_receiving = True

    def _pop_received(self, limit: int) -> bytes:
        """Removes and returns up to `limit` buffered bytes, and gives the peer credit for them. There must be some."""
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
            data = data[:limit]
            size = limit
        self._unread -= size
        self._carrier.consumed(self, size)
        return data

    # -- closing

    async def aclose(self) -> None:
        """See trio.abc.AsyncResource."""
        if self.is_closed:
            await trio.lowlevel.checkpoint()
            return
        self._mark_closed()
        try:
            await trio.lowlevel.checkpoint()
        except trio.Cancelled:
            self._carrier.reset_stream(self)
            raise
        self._carrier.close_stream(self)

    def _mark_closed(self) -> None:
        """Wakes the stream's tasks and discards its unread bytes, whose credit goes back to the connection."""
        self.is_closed = True
        self._received.clear()
        unread = self._unread
        self._unread = 0
        self._sender.wake()
        self._receiver.wake()
        self._carrier.consumed(self, unread)
