"""Drives one call over one stream with Trio; Framing decides. Both sides hold a Call."""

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
_GOODBYE_SECONDS = 1.0
# A quarter of the window is withheld at most; what is left is more than one run of blocks (rpc_messages.MAX_RUN), or
# both sides would wait: the receiver for the rest of the run, the sender for credit.
_GRANT_BYTES = INITIAL_CREDIT // 4


class Call:
    """One side of a call: sends and receives messages and body bytes.

    All methods raise TransportError and FramingError. One task may send while another receives.
    """

    def __init__(self, stream: CallStream) -> None:
        self._stream = stream
        self._framing = Framing()
        self._events: deque[Event] = deque()
        self._unreported = 0  # body bytes dealt with, of which the peer has not heard
        self._is_closed = False

    # -- sending

    async def send_message(self, payload: bytes, *, last: bool = False) -> None:
        """Sends a message. With `last`, this side sends nothing more."""
        frames = self._framing.message(payload) + payload
        if last:
            frames += self._framing.end()
        await self._send(frames)

    def send_message_now(self, payload: bytes) -> bool:
        """Sends a message without waiting. False: the send queue is full."""
        try:
            return self._stream.send_now(self._framing.message(payload) + payload)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was cut") from error

    async def send_body(self, message: bytes, blobs: Sequence[Blob], *, last: bool = False) -> bool:
        """Sends a message and the body bytes that it announces, as the peer takes them. With `last`, nothing follows.

        Returns whether all was sent. If not, the peer has sent a message instead, see `receive`.
        """
        views = deque(memoryview(blob) for blob in blobs if len(blob))
        left = sum(map(len, views))
        # One piece for the transport: the copy costs less than a system call for each header and each blob.
        pieces: list[Blob] = [self._framing.message(message), message]
        while left:
            if not self._framing.credit:
                await self._send(b"".join(pieces))
                pieces.clear()
                if not await self._wait_for_credit():
                    return False
            count = min(left, self._framing.credit, MAX_DATA)
            left -= count
            pieces += (self._framing.data(count), *_take(views, count))
            if left:
                await self._send(b"".join(pieces))
                pieces.clear()
        if last:
            pieces.append(self._framing.end())
        await self._send(b"".join(pieces))
        return True

    async def grant(self, count: int) -> None:
        """Counts `count` body bytes as processed. The peer gets new credit in larger steps."""
        self._unreported += count
        if self._unreported >= _GRANT_BYTES:
            count, self._unreported = self._unreported, 0
            # A peer that has sent everything may have closed; if it broke off, `receive` tells.
            with suppress(StreamBrokenError):
                await self._send(self._framing.grant(count))

    async def end(self) -> None:
        """Ends this side: it sends nothing more."""
        await self._send(self._framing.end())

    async def cancel(self, reason: str) -> None:
        """Cancels the call and closes the stream. Takes a second at most, and raises nothing."""
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _GOODBYE_SECONDS):
            with suppress(StreamBrokenError):
                await self._send(self._framing.cancel(reason))
        await self.close()

    async def close(self) -> None:
        """Closes the stream after all that was sent has arrived. Takes a second at most."""
        self._is_closed = True
        with trio.CancelScope(shield=True, deadline=trio.current_time() + _GOODBYE_SECONDS):
            await self._stream.aclose()

    async def abandon(self) -> None:
        """Resets the stream at once, also in a cancelled task. Does nothing on a closed stream."""
        if not self._is_closed:
            self._is_closed = True
            with trio.CancelScope(shield=True) as scope:
                scope.cancel()  # what makes it a reset, see trio.aclose_forcefully
                await self._stream.aclose()

    async def _send(self, data: Blob) -> None:
        try:
            await self._stream.send_all(data)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was cut") from error

    async def _wait_for_credit(self) -> bool:
        while not self._framing.credit:
            event = await self._next()
            if not isinstance(event, CreditGranted):
                self._events.appendleft(event)
                return False
        return True

    # -- receiving

    async def receive(self) -> Message | Data | Ended:
        """Receives the peer's next message or body bytes. Raises CallCancelledError if the peer cancelled the call."""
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
            raise FramingError("a message was to come")
        return event.payload

    async def deliver(self, take: Callable[[bytes], None]) -> None:
        """Gives `take` each further message as soon as it has arrived, without a change of tasks.

        Ends with an error: what `take` raises, or why no more will come.
        """

        def take_event(event: Event) -> None:
            if isinstance(event, Message):
                take(event.payload)
            elif isinstance(event, Cancelled):
                raise CallCancelledError(event.reason)
            elif isinstance(event, Data):
                raise FramingError("messages were to come")

        def take_bytes(data_untrusted: Blob) -> None:
            for event in self._framing.receive(data_untrusted):
                take_event(event)

        while self._events:
            take_event(self._events.popleft())
        await self._deliver(take_bytes)
        raise StreamBrokenError("the peer has closed the stream")

    async def receive_body(self, into: memoryview, *, grant: bool = True) -> None:
        """Receives the body bytes that a message has announced, into a buffer of their size.

        With `grant`, they count as processed, and the peer gets what credit it lacks for the rest.
        """
        body = _Body(into)
        while body.left:
            if self._lacks_credit(body) and grant:
                await self.grant(0)
            if self._events:
                event = await self.receive()
                if not isinstance(event, Data) or not body.add(event.payload):
                    raise FramingError("the body is not as long as it was said to be")
                self._unreported += len(event.payload) * grant
            else:
                await self._fill(body, grant=grant)

    def _lacks_credit(self, body: "_Body") -> bool:
        return self._unreported >= _GRANT_BYTES and body.left > self._framing.granted

    async def _fill(self, body: "_Body", *, grant: bool) -> None:
        """Fills the body while its bytes arrive, without a change of tasks for each piece."""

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
            raise StreamBrokenError("the stream was cut") from error

    async def _next(self) -> Event:
        while not self._events:
            try:
                data = await self._stream.receive_some(_RECEIVE_BYTES)
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise StreamBrokenError("the stream was cut") from error
            if not data:
                raise StreamBrokenError("the peer has closed the stream")
            self._events.extend(self._framing.receive(data))
        return self._events.popleft()

    @asynccontextmanager
    async def while_wanted(self) -> AsyncIterator[None]:
        """Cancels the block when the caller cancels or disconnects. Nothing else may receive meanwhile.

        Raises TransportError in place of the cancelled block.
        """
        lost: list[Exception] = []

        async def watch(scope: trio.CancelScope) -> None:
            try:
                while isinstance(await self.receive(), Ended):
                    pass
                lost.append(FramingError("nothing was to come"))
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
    """Body bytes, as they come."""

    def __init__(self, into: memoryview) -> None:
        self._into, self.left = into, len(into)

    def add(self, payload: Blob) -> bool:
        """Adds bytes. False: they are more than was announced."""
        if len(payload) > self.left:
            return False
        at = len(self._into) - self.left
        self._into[at : at + len(payload)] = payload
        self.left -= len(payload)
        return True


def _take(views: deque[memoryview], count: int) -> Iterator[memoryview]:
    """Removes the first `count` bytes from `views`, and returns them."""
    while count:
        view = views.popleft()
        if len(view) > count:
            views.appendleft(view[count:])
            view = view[:count]
        count -= len(view)
        yield view
