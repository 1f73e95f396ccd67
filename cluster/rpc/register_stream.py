"""One long RPC to a peer that carries register operations in batches, and their answers.

A client has one such stream for each class of traffic. QUIC costs by the packet in Python, so the operations that move
data or many rows use the connection for shards, which prefers TCP (ADR 76).
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial

import trio

from cluster.base.ids import DriveId
from cluster.base.supervision import run_together
from cluster.base.wire import WireError
from cluster.register.anti_entropy import (
    DropHints,
    DropMissingShards,
    DropUnneeded,
    FindLacking,
    GetBallots,
    Install,
    ListHints,
    ListMissingShards,
    ListRows,
    ListShards,
    Purge,
    Sync,
)
from cluster.register.messages import (
    Accept,
    Learn,
    Prepare,
    Query,
    ReadBody,
    Scan,
    ScanUploads,
    Withdraw,
    ignore_reply,
)
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.errors import CALL_ERRORS, TooLargeError
from cluster.rpc.operations import OnAnswer, OpenOperations, StreamRequest
from cluster.transport.base import Traffic
from cluster.transport.mux.stream import Waiter

# How long an operation that needs no answer may be delayed, so that it can share a message with others.
_LINGER_SECONDS = 0.005
_BULK_ROWS = 32  # fewer rows fit into a few packets
_PAGES = (Scan, ScanUploads, Sync, ListRows, ListMissingShards, ListShards)
_WITHDRAWABLE = (Query, Scan, ScanUploads, Sync, ListRows, ListHints)
_ROW_BATCHES = (GetBallots, Purge, DropHints, DropUnneeded)
_BODY_BATCHES = (FindLacking, DropMissingShards)


def traffic_for(request: StreamRequest) -> Traffic:
    """Returns SHARDS if the request or its reply may exceed a few packets, and CALLS otherwise."""
    if isinstance(request, Query):
        is_bulk = request.with_shards or request.is_bulk
    elif isinstance(request, (Prepare, Accept, Learn)):
        is_bulk = request.is_bulk
    elif isinstance(request, _PAGES):
        is_bulk = request.limit >= _BULK_ROWS
    elif isinstance(request, _ROW_BATCHES):
        is_bulk = len(request.rows) >= _BULK_ROWS
    elif isinstance(request, _BODY_BATCHES):
        is_bulk = len(request.data) >= _BULK_ROWS
    else:
        is_bulk = isinstance(request, (rpc.StoreShard, ReadBody, Install))
    return Traffic.SHARDS if is_bulk else Traffic.CALLS


class RegisterStream:
    """Sends operations while `run` is running. It opens the RPC when there are any, and again after it has broken."""

    def __init__(
        self,
        operations: OpenOperations,
        open_call: Callable[[], Awaitable[Call]],
        encode: Callable[[rpc.Submit], bytes],
        decode: Callable[[bytes], rpc.NodeReply],
    ) -> None:
        """The three functions may raise CALL_ERRORS."""
        self._operations = operations
        self._open_call = open_call
        self._encode = encode
        self._decode = decode
        self.is_writing = operations.is_writing
        self._submitted = Waiter()
        self._exchanging = trio.CancelScope()

    def __len__(self) -> int:
        """Returns the number of queued and unanswered operations."""
        return len(self._operations)

    def submit(self, drive: DriveId, request: StreamRequest, reply: OnAnswer) -> Withdraw | None:
        """Queues an operation. All those of one Trio tick are sent in one message."""
        self._submitted.wake()
        if reply is ignore_reply:
            self._operations.tell(drive, request)
            return None
        number = self._operations.add(drive, request, reply, trio.current_time())
        return partial(self._withdraw, number) if isinstance(request, _WITHDRAWABLE) else None

    def _withdraw(self, number: int) -> None:
        """Withdraws the read with this number, and wakes the sender if the peer has to be told."""
        self._operations.withdraw(number, trio.current_time())
        if self._operations.has_unsent:
            self._submitted.wake()

    def fail(self, reason: str) -> None:
        """Answers all operations with Failed. They may nevertheless have taken effect."""
        self._operations.fail(reason)

    def expire(self, now: float, seconds: float) -> None:
        """Drops the operations that are stuck for `seconds`, and ends the RPC if it was idle since the last call."""
        self._operations.forget(now, seconds)
        if self._operations.is_idle():  # lets an unused connection close
            self._exchanging.cancel()

    async def run(self) -> None:
        """Opens an RPC whenever there are operations to send, until cancelled. If it breaks, all operations fail."""
        while True:
            if not self._operations.has_unsent:
                await self._submitted.sleep()
            try:
                # An idle RPC is cancelled, and later operations start a new one.
                with trio.CancelScope() as self._exchanging:
                    await self._exchange()
            except CALL_ERRORS as error:
                self._operations.fail(str(error))  # proposers treat this as no answer

    async def _exchange(self) -> None:
        """Sends operations and receives their answers on one stream, until it breaks. Raises CALL_ERRORS."""
        call = await self._open_call()
        try:
            await run_together(
                partial(self._send_batches, call), partial(call.deliver, self._take_answers)
            )
        finally:
            await call.abandon()  # noqa: ASYNC102 - shielded in itself

    async def _send_batches(self, call: Call) -> None:
        """Sends the queued operations as they arrive. Those that need no answer are delayed briefly.

        If a better connection has become available, it ends the RPC at a moment when no answer is outstanding.
        """
        while True:
            if not self._operations.is_urgent:
                with trio.move_on_after(_LINGER_SECONDS):
                    while not self._operations.is_urgent:
                        await self._submitted.sleep()
            if call.is_superseded and not self._operations.awaits_answers:
                self._exchanging.cancel()  # `run` continues on the better connection
            # A cancelled RPC must leave the operations to the next one.
            await trio.lowlevel.checkpoint_if_cancelled()
            operations = self._operations.take()
            for start in range(0, len(operations), rpc.MAX_OPERATIONS):
                await self._send_operations(call, operations[start : start + rpc.MAX_OPERATIONS])
            if not self._operations.has_unsent:
                await self._submitted.sleep()

    async def _send_operations(self, call: Call, operations: Sequence[rpc.RegisterCall]) -> None:
        """Sends operations in one message, or in several if they do not fit."""
        try:
            message = self._encode(rpc.Submit(tuple(operations)))
        except TooLargeError as error:
            half = len(operations) // 2
            if half:
                await self._send_operations(call, operations[:half])
                await self._send_operations(call, operations[half:])
            else:
                self._operations.fail(str(error), operations)
        else:
            await call.send(message)

    def _take_answers(self, message: bytes) -> None:
        """Decodes a message from the peer, and passes each answer in it to its operation. Raises CALL_ERRORS."""
        reply = self._decode(message)
        if not isinstance(reply, rpc.Answers):
            raise WireError(f"{type(reply).__name__} is not a valid reply to register operations")
        for answer in reply.answers:
            self._operations.answer(answer)
