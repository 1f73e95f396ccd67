"""Sends and receives the messages and bodies of one RPC over one stream. Either side cancels by resetting it."""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from typing import NoReturn

import trio

from cluster.rpc.framing import FrameReader, FramingError, frame_message
from cluster.transport.base import (
    Blob,
    CallStream,
    OnBytes,
    StreamBrokenError,
    Take,
    TransportError,
)


class Call:
    """One side of an RPC. Its methods raise TransportError and FramingError. One task may send as another receives."""

    def __init__(self, stream: CallStream) -> None:
        self._stream = stream
        self._reader = FrameReader()
        self._is_closed = False

    @property
    def is_superseded(self) -> bool:
        """Whether new streams to the peer use another connection, so that a long RPC should move there."""
        return self._stream.is_superseded

    async def send(self, message: bytes, body: Sequence[Blob] = (), *, last: bool = False) -> None:
        """Sends a message and the body that it announces. With `last`, the stream is then closed.

        This waits only if the connection's queue or the peer's window is full, so it is not always a checkpoint.
        """
        try:
            await self._stream.send_pieces([frame_message(message), *body], close=last)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was broken") from error
        self._is_closed |= last

    def note_all_received(self) -> None:
        """Declares that the peer will send nothing more, so that the next RPC may use a dedicated connection.

        The RPC must then be ended without waiting: by sending its last message, or by `abandon` if that was received.
        """
        if self._reader.is_empty:
            self._stream.keep_connection()

    async def abandon(self) -> None:
        """Resets the stream at once, even in a cancelled task. It has no effect on a closed stream."""
        was_closed = self._is_closed
        self._is_closed = True
        if not was_closed and not self._stream.close_now():
            with trio.CancelScope(shield=True) as scope:
                scope.cancel()  # turns the close into a reset, as in trio.aclose_forcefully
                await self._stream.aclose()

    async def receive_message(self) -> bytes:
        """Returns the next message. Raises StreamBrokenError if the stream ends before it."""
        message = self._reader.take_message()

        def take(data_untrusted: Blob) -> bool:
            nonlocal message
            self._reader.feed(data_untrusted)
            message = self._reader.take_message()
            return message is not None

        if message is None:
            await self._deliver(take)
        if message is None:
            raise StreamBrokenError("the peer has closed the stream")
        return message

    async def receive_body(
        self, into: Sequence[memoryview], on_bytes: OnBytes = lambda _: None
    ) -> None:
        """Fills the buffers with the body that the last message announced, without a task switch for each piece."""
        buffers = list(reversed(into))  # they are filled from the end, and removed when full
        if not self._reader.take_body(buffers):
            try:
                self._reader.feed(await self._stream.fill(buffers, on_bytes))
            except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
                raise StreamBrokenError("the stream was broken") from error
        if buffers:
            raise StreamBrokenError("the peer has closed the stream")

    async def deliver(self, take: Callable[[bytes], None]) -> NoReturn:
        """Passes each further message to `take` as it arrives, without a task switch.

        This ends with the error that `take` raises, or with the reason why no more messages will arrive.
        """

        def take_all() -> None:
            while (message := self._reader.take_message()) is not None:
                take(message)

        def take_bytes(data_untrusted: Blob) -> None:
            self._reader.feed(data_untrusted)
            take_all()

        take_all()
        await self._deliver(take_bytes)
        raise StreamBrokenError("the peer has closed the stream")

    async def _deliver(self, take: Take) -> None:
        """Passes received bytes to `take` until it returns True or the stream ends. Raises StreamBrokenError."""
        try:
            await self._stream.deliver(take)
        except (trio.BrokenResourceError, trio.ClosedResourceError) as error:
            raise StreamBrokenError("the stream was broken") from error

    async def wait_ended(self) -> NoReturn:
        """Waits until the stream is closed or reset, and raises TransportError. A further message is a FramingError."""
        await self.receive_message()
        raise FramingError("an unexpected message")

    @asynccontextmanager
    async def while_wanted(self) -> AsyncIterator[None]:
        """Cancels the block if the caller cancels or disconnects, and then raises the error of `wait_ended`."""
        errors: list[Exception] = []

        async def watch() -> None:
            try:
                await self.wait_ended()
            except (TransportError, FramingError) as error:
                errors.append(error)
            nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(watch)
            try:
                yield
            except Exception as error:  # noqa: BLE001 - raised below, outside the nursery that would wrap it
                errors.insert(0, error)
            nursery.cancel_scope.cancel()
        if errors:
            raise errors[0]
