"""Lets a Trio task answer a call that gRPC's library serves on one of its threads.

The thread decides nothing. It performs one read or write at a time, when the task asks for it, so a call holds at most
one message, and HTTP/2 flow control slows down whichever side is faster.
"""

import queue
from collections.abc import Iterator
from contextlib import suppress
from enum import Enum
from urllib.parse import unquote

import attrs
import grpc
import trio

from s3.protocol.messages import BodyError, Headers


@attrs.frozen
class CallStatus:
    """How a call ends."""

    code: grpc.StatusCode = grpc.StatusCode.OK
    message: str = ""


class _Step(Enum):
    READ = 1


class GrpcCall:
    """One call. It is created on the library's thread, which then runs `perform`. All else belongs to Trio's thread.

    Attributes:
        remote: The IP address of the peer.
        headers: The metadata of the call that is text.
        trailers: The metadata to send with the status.
        has_ended: Whether the call was cancelled, has passed its deadline, or has lost its connection.
    """

    def __init__(self, context: grpc.ServicerContext, token: trio.lowlevel.TrioToken) -> None:
        # The peer looks like "ipv4:10.0.0.5:4711" or "ipv6:%5B::1%5D:4711".
        _, _, address = unquote(context.peer()).partition(":")
        host, _, _ = address.rpartition(":")
        self.remote = host.strip("[]")
        self.headers = Headers(
            (name.encode(), value.encode(errors="replace"))
            for name, value in context.invocation_metadata()
            if isinstance(value, str)
        )
        self.trailers: dict[str, str] = {}
        self.has_ended = False
        self._context = context
        self._token = token
        self._steps = queue.SimpleQueue[_Step | bytes | CallStatus]()
        self._step_done: trio.Event | None = None  # while a step is in progress
        self._received: bytes | None = None

    def perform(self, requests: Iterator[bytes]) -> Iterator[bytes]:
        """Performs the steps that the task asks for, until `finish`. It yields the messages to send. Blocking."""
        if not self._context.add_callback(self._report_end):
            self._report_end()
        while True:
            step = self._steps.get()
            if isinstance(step, CallStatus):
                break
            received = None
            if step is _Step.READ:
                received = next(requests, None)
            else:
                yield step
            self._token.run_sync_soon(self._end_step, received)
        self._context.set_trailing_metadata(tuple(self.trailers.items()))
        self._context.set_code(step.code)
        self._context.set_details(step.message)

    async def receive(self, seconds: float) -> bytes | None:
        """Returns the next message, or None at the end of the stream. If it is cancelled, it can be called again.

        The library may report a call that its client has cancelled as the regular end of the stream.

        Raises:
            BodyError: The call has ended, or was cancelled because no message arrived within `seconds`.
        """
        await self._run_step(_Step.READ, seconds)
        received = self._received
        self._received = None
        return received

    async def send(self, message: bytes, seconds: float) -> None:
        """Sends a message, and waits until flow control has accepted it. Raises BodyError like `receive`."""
        await self._run_step(message, seconds)

    def finish(self, status: CallStatus) -> None:
        """Ends the call, and releases its thread. A call in the middle of a step can only be cancelled."""
        if self._step_done is not None and not self._step_done.is_set():
            self.cancel()
        self._steps.put(status)

    def cancel(self) -> None:
        """Ends the call at once. The client gets the status CANCELLED."""
        self._context.cancel()
        self._end()

    async def _run_step(self, step: _Step | bytes, seconds: float) -> None:
        if self._step_done is None and not self.has_ended:
            self._step_done = trio.Event()
            self._steps.put(step)
        if self._step_done is not None:
            with trio.move_on_after(seconds):
                await self._step_done.wait()
            if not self._step_done.is_set():
                self.cancel()
        self._step_done = None
        if self.has_ended:
            raise BodyError("the call was cancelled")

    def _end_step(self, received: bytes | None) -> None:
        self._received = received
        if self._step_done is not None:
            self._step_done.set()

    def _report_end(self) -> None:
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._end)

    def _end(self) -> None:
        self.has_ended = True
        self._end_step(None)
