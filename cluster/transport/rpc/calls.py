"""The Trio driver of one RPC on one stream. The protocol logic is in cluster.transport.rpc.framing."""

from collections import deque
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from contextlib import asynccontextmanager, suppress

import trio

from cluster.transport.base import (
    Blob,
    CallCancelledError,
    CallStream,
    StreamBrokenError,
    Take,
    TransportError,
)
from cluster.transport.rpc.framing import (
    INITIAL_CREDIT,
    MAX_DATA,
    Cancelled,
    CreditGranted,
    Data,
    Ended,
    Event,
    Framing,
    FramingError,
    Message,
)

_RECEIVE_BYTES = 256 * 1024
_CLOSE_SECONDS = 1.0
# At most a quarter of the window is withheld. The rest must exceed one run of blocks (MAX_RUN), or both sides would
# deadlock: the receiver waiting for the rest of the run, and the sender for credit.
_GRANT_BYTES = INITIAL_CREDIT // 4


class Call:
    """The client or the server side of an RPC, which sends and receives messages and body bytes.

    Its methods may raise TransportError and FramingError. One task may send while another receives.
    """

    def __init__(self, stream: CallStream) -> None:
        self._stream = stream
        self._framing = Framing()
        self._events: deque[Event] = deque()
        self._unreported = 0  # processed body bytes that were not yet returned as credit
        self._is_closed = False

    # -- sending

    async def send_message(self, payload: bytes, *, last: bool = False) -> None:
        """Sends a message. With `last`, this side sends nothing more."""
        frames = self._framing.message(payload) + payload
        if last:
            frames += self._framing.end()
        await self._send(frames)

    def send_message_now(self, payload: bytes) -> bool:
        """Sends a message without waiting. Returns False if the send queue is full."""
        try:
            return self._stream.send_now(self._framing.message(payload) + payload)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was broken") from error

    async def send_body(self, message: bytes, blobs: Sequence[Blob], *, last: bool = False) -> bool:
        """Sends a message and the body that it announces, subject to flow control. `last` ends this side afterwards.

        Returns:
            False if the peer sent a message before the body was complete. `receive` returns that message.
        """
        views = deque(memoryview(blob) for blob in blobs if len(blob))
        left = sum(map(len, views))
        # Join the pieces, because the copy costs less than a system call for each header and blob.
        pieces: list[Blob] = [self._framing.message(message), message]
        while left:
            if not self._framing.credit:
                await self._send(b"".join(pieces))
                pieces.clear()
                if not await self._wait_for_credit():
                    return False
            count = min(left, self._framing.credit, MAX_DATA)
            left -= count
            pieces += (self._framing.data(count), *_pop_bytes(views, count))
            if left:
                await self._send(b"".join(pieces))
                pieces.clear()
        if last:
            pieces.append(self._framing.end())
        await self._send(b"".join(pieces))
        return True

    async def grant(self, count: int) -> None:
        """Records `count` body bytes as processed. Credit is returned to the peer in batches."""
        self._unreported += count
        if self._unreported >= _GRANT_BYTES:
            count, self._unreported = self._unreported, 0
            # The peer may have closed after sending everything. `receive` reports a real failure.
            with suppress(StreamBrokenError):
                await self._send(self._framing.grant(count))

    async def end(self) -> None:
        """Signals that this side will send nothing more."""
        await self._send(self._framing.end())

    async def cancel(self, reason: str) -> None:
        """Cancels the RPC and closes the stream. Takes at most a second for each step, and never raises."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_SECONDS):
            with suppress(StreamBrokenError):
                await self._send(self._framing.cancel(reason))
        await self.close()

    async def close(self) -> None:
        """Closes the stream gracefully, so that sent data is still delivered. Takes at most a second."""
        self._is_closed = True
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _CLOSE_SECONDS):
            await self._stream.aclose()

    async def abandon(self) -> None:
        """Resets the stream at once, even in a cancelled task. Does nothing if the stream is closed."""
        if not self._is_closed:
            self._is_closed = True
            with trio.CancelScope(shield=True) as scope:
                scope.cancel()  # makes the close a reset, as in trio.aclose_forcefully
                await self._stream.aclose()

    async def _send(self, data: Blob) -> None:
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was broken") from error

    async def _wait_for_credit(self) -> bool:
        while not self._framing.credit:
            event = await self._next()
            if not isinstance(event, CreditGranted):
                self._events.appendleft(event)
                return False
        return True

    # -- receiving

    async def receive(self) -> Message | Data | Ended:
        """Receives the peer's next message or body bytes. Raises CallCancelledError if the peer cancelled the RPC."""
        while True:
            event = await self._next()
            if isinstance(event, Cancelled):
                raise CallCancelledError(event.reason)
            if not isinstance(event, CreditGranted):
                return event

    async def receive_message(self) -> bytes:
        """Receives the next message. Raises FramingError if body bytes come instead."""
        event = await self.receive()
        if not isinstance(event, Message):
            raise FramingError("expected a message")
        return event.payload

    async def deliver(self, take: Callable[[bytes], None]) -> None:
        """Passes each further message to the callback `take` as soon as it arrives, without a task switch.

        It never returns normally: it raises the callback's exception, or the error that ended the stream.
        """

        def take_event(event: Event) -> None:
            if isinstance(event, Message):
                take(event.payload)
            elif isinstance(event, Cancelled):
                raise CallCancelledError(event.reason)
            elif isinstance(event, Data):
                raise FramingError("expected a message, but received body bytes")

        def take_bytes(data_untrusted: Blob) -> None:
            for event in self._framing.receive(data_untrusted):
                take_event(event)

        while self._events:
            take_event(self._events.popleft())
        await self._deliver(take_bytes)
        raise StreamBrokenError("the peer has closed the stream")

    async def receive_body(self, into: memoryview, *, grant: bool = True) -> None:
        """Receives the body that a message has announced. `into` must have exactly the body's size.

        With `grant`, the bytes count as processed on arrival, and the peer gets the credit that it needs for the rest.
        """
        body = _Body(into)
        while body.left:
            if self._lacks_credit(body) and grant:
                await self.grant(0)
            if self._events:
                event = await self.receive()
                if not isinstance(event, Data) or not body.add(event.payload):
                    raise FramingError("the body does not have the announced length")
                self._unreported += len(event.payload) * grant
            else:
                await self._fill(body, grant=grant)

    def _lacks_credit(self, body: "_Body") -> bool:
        return self._unreported >= _GRANT_BYTES and body.left > self._framing.granted

    async def _fill(self, body: "_Body", *, grant: bool) -> None:
        """Copies arriving bytes into the body, without a task switch for each fragment."""

        def take_bytes(data_untrusted: Blob) -> bool:
            for event in self._framing.receive(data_untrusted):
                if self._events or not isinstance(event, Data) or not body.add(event.payload):
                    self._events.append(event)
                elif grant:
                    self._unreported += len(event.payload)
            return not body.left or bool(self._events) or (grant and self._lacks_credit(body))

        left = body.left
        await self._deliver(take_bytes)
        if body.left == left and not self._events:
            raise StreamBrokenError("the peer has closed the stream")

    async def _deliver(self, take: Take) -> None:
        try:
            await self._stream.deliver(take)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was broken") from error

    async def _next(self) -> Event:
        while not self._events:
            try:
                data = await self._stream.receive_some(_RECEIVE_BYTES)
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise StreamBrokenError("the stream was broken") from error
            if not data:
                raise StreamBrokenError("the peer has closed the stream")
            self._events.extend(self._framing.receive(data))
        return self._events.popleft()

    @asynccontextmanager
    async def while_wanted(self) -> AsyncIterator[None]:
        """Cancels the block, and raises TransportError, if the client cancels the RPC or disconnects.

        No other task may receive while the block runs.
        """
        lost: list[Exception] = []

        async def watch(scope: trio.CancelScope) -> None:
            try:
                while isinstance(await self.receive(), Ended):
                    pass
                lost.append(FramingError("received data after the end of the request"))
            except (TransportError, FramingError) as error:
                lost.append(error)
            scope.cancel()

        failure: Exception | None = None
        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch, nursery.cancel_scope)
            try:
                yield
            except Exception as error:  # noqa: BLE001 - raised below, outside the nursery that would wrap it
                failure = error
            nursery.cancel_scope.cancel()
        if failure is not None:
            raise failure
        if lost:
            raise lost[0]


class _Body:
    """A buffer that is being filled with a body."""

    def __init__(self, into: memoryview) -> None:
        self._into, self.left = into, len(into)

    def add(self, payload: Blob) -> bool:
        """Appends bytes. Returns False if they exceed the announced length."""
        if len(payload) > self.left:
            return False
        at = len(self._into) - self.left
        self._into[at : at + len(payload)] = payload
        self.left -= len(payload)
        return True


def _pop_bytes(views: deque[memoryview], count: int) -> Iterator[memoryview]:
    """Removes the first `count` bytes from `views`, and returns them."""
    while count:
        view = views.popleft()
        if len(view) > count:
            views.appendleft(view[count:])
            view = view[:count]
        count -= len(view)
        yield view
