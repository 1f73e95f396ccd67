"""Reads and writes shards on a peer's drives, with one RPC for all of the peer's shards of a chunk (ADR 32).

Operations on the same chunk that start in the same Trio tick share an RPC. The peer answers each one as soon as its
drive is done, so a slow drive does not delay the others. The RPC is cancelled once no caller waits for it.
"""

from collections.abc import Sequence
from contextlib import suppress
from functools import partial

import attrs
import trio

from cluster.base.ids import DriveId
from cluster.base.wire import MAX_TIMEOUT_MS, Refusal, WireError
from cluster.drives.drive import Blob, DriveBusyError, DriveError
from cluster.register.messages import Failed, Reply
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.node import RefusedError, RemoteNode
from cluster.transport.base import StreamBrokenError
from cluster.transport.mux.stream import Waiter

WRITE_SECONDS = MAX_TIMEOUT_MS / 1000  # as long as a client may take to send its body
# An unwanted read gets this long to end by itself, because cancelling it would close a dedicated connection.
_DRAIN_SECONDS = 0.5
_RENEWAL_SECONDS = 0.1  # moving a deadline costs too much to do it for every piece


@attrs.define(eq=False)
class _Transfer:
    """One operation. `blocks` are the bytes to write, or the buffers to read into."""

    operation: rpc.ShardOperation
    blocks: Sequence[Blob]
    result: rpc.ShardResult | DriveError | None = None
    done: Waiter = attrs.field(factory=Waiter)

    def finish(self, result: rpc.ShardResult | DriveError) -> None:
        """Sets the result and wakes the caller, unless there is a result already."""
        if self.result is None:
            self.result = result
            self.done.wake()


@attrs.define(eq=False)
class _Batch:
    """The operations of one RPC. They are all reads or all writes."""

    transfers: list[_Transfer] = attrs.field(factory=list)
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    waiting: int = 0  # callers
    is_sent: bool = False

    def admits(self, operation: rpc.ShardOperation) -> bool:
        """Returns whether an operation can join: the batch is still wanted, has room, and has none for its drive."""
        operations = [transfer.operation for transfer in self.transfers]
        is_new = all(other.drive != operation.drive for other in operations)
        return is_new and self.waiting > 0 and rpc.fit_one_transfer([*operations, operation])

    def abandon(self, *, is_read: bool) -> None:
        """Ends the RPC, because no caller waits for its remaining answers. A read that was sent gets time to finish."""
        if is_read and self.is_sent:
            self.scope.deadline = min(self.scope.deadline, trio.current_time() + _DRAIN_SECONDS)
        else:
            self.scope.cancel()


# The batches that have not been sent yet, by peer, data id and first block. The first block of a write is None.
_Key = tuple[RemoteNode, bytes, int | None]
_unsent: dict[_Key, _Batch] = {}


def as_drive_error(error: Exception) -> DriveError:
    """Translates the error of an RPC with shards. A refusal because of overload becomes DriveBusyError."""
    is_busy = isinstance(error, RefusedError) and error.kind is Refusal.OVERLOADED
    kind = DriveBusyError if is_busy else DriveError
    return kind(str(error) or repr(error))


async def transfer_shard(
    node: RemoteNode, operation: rpc.ShardOperation, blocks: Sequence[Blob]
) -> rpc.ShardResult:
    """Writes `blocks` or reads into them, and returns the drive's answer. Raises DriveError if the RPC fails.

    After a cancellation, the RPC may still access `blocks`, and a write may still take effect.
    """
    first = operation.first if isinstance(operation, rpc.ReadBlocks) else None
    key = node, operation.shard.data_id, first
    batch = _unsent.get(key)
    if batch is None or not batch.admits(operation):
        batch = _Batch()
        if not node.spawn(partial(_run_batch, key, batch)):
            raise DriveError("this node is stopping")
        _unsent[key] = batch
    transfer = _Transfer(operation, blocks)
    batch.transfers.append(transfer)
    batch.waiting += 1
    try:
        await transfer.done.sleep()
    finally:
        batch.waiting -= 1
        if not batch.waiting and any(other.result is None for other in batch.transfers):
            batch.abandon(is_read=first is not None)
    assert transfer.result is not None
    if isinstance(transfer.result, DriveError):
        raise transfer.result
    return transfer.result


async def _run_batch(key: _Key, batch: _Batch) -> None:
    """Runs the RPC of a batch, and finishes all its transfers however it ends."""
    node, _, first = key
    is_write = first is None
    if _unsent.get(key) is batch:
        del _unsent[key]
    failure: Exception | None = None
    try:
        with batch.scope:
            await trio.lowlevel.checkpoint_if_cancelled()
            batch.is_sent = True
            if is_write:
                with node.while_up():
                    await _exchange(node, batch)
            else:
                _renew_deadline(node, batch)
                with node.watching():
                    await _exchange(node, batch)
    except (*CALL_ERRORS, MemoryError) as error:
        failure = error
    finally:
        for transfer in batch.transfers:
            if transfer.result is None:
                failure = failure or DriveError(f"node {node.name} did not answer in time")
                transfer.finish(as_drive_error(failure))


def _renew_deadline(node: RemoteNode, batch: _Batch) -> None:
    """Limits the time until the next bytes of a read, which may be queued behind those of all other reads."""
    if batch.waiting:
        batch.scope.relative_deadline = node.settings.call_seconds + node.inflow.patience


async def _exchange(node: RemoteNode, batch: _Batch) -> None:
    """Runs the RPC. The peer gets the longest timeout even for reads, because only this side sees their progress."""
    transfers = batch.transfers
    request = rpc.TransferShards(tuple(transfer.operation for transfer in transfers))
    writes = (transfer for transfer in transfers if isinstance(transfer.operation, rpc.WriteShard))
    body = [block for transfer in writes for block in transfer.blocks]
    size = sum(sum(operation.lengths) for operation in request.operations)
    call = await node.open(rpc.traffic_of(request), size)
    try:
        with suppress(StreamBrokenError):  # if the peer has refused the RPC, its reply says why
            await call.send(node.encode(request, WRITE_SECONDS), body)
        for _ in transfers:
            await _receive_result(node, call, batch)
        call.note_all_received()
    finally:
        await call.abandon()  # noqa: ASYNC102 - shielded in itself


async def _receive_result(node: RemoteNode, call: Call, batch: _Batch) -> None:
    """Receives the answer to one operation of the batch, with any blocks, and finishes its transfer.

    Raises CALL_ERRORS, which include WireError for an answer that matches no open operation.
    """
    transfers = batch.transfers
    reply = await node.receive(call)
    if not isinstance(reply, rpc.Transferred) or reply.index >= len(transfers):
        raise WireError(f"{type(reply).__name__} is not a valid reply to this RPC")
    transfer = transfers[reply.index]
    result = reply.result
    if transfer.result is not None:  # its buffers may already be in use again
        raise WireError("a second answer to one operation")
    if isinstance(result, rpc.Blocks):
        operation = transfer.operation
        if not isinstance(operation, rpc.ReadBlocks) or result.lengths != operation.lengths:
            raise WireError("the reply does not match the requested blocks")
        await _receive_blocks(node, call, batch, transfer)
    transfer.finish(result)


async def _receive_blocks(node: RemoteNode, call: Call, batch: _Batch, read: _Transfer) -> None:
    """Receives the blocks of a read into its buffers.

    The bytes count towards the estimate of the peer's throughput as they arrive, and they postpone the batch's
    deadline.
    """
    size = 0  # stays 0 if the blocks do not arrive completely
    counted = 0
    begun = trio.current_time()
    renewed_at = begun

    def on_bytes(count: int) -> None:
        nonlocal counted, renewed_at
        counted += count
        now = trio.current_time()
        node.inflow.note_bytes(count, now)
        if now > renewed_at + _RENEWAL_SECONDS:
            renewed_at = now
            _renew_deadline(node, batch)

    node.inflow.begin_arrival(begun)
    try:
        await call.receive_body([memoryview(block) for block in read.blocks], on_bytes)
        size = sum(read.operation.lengths)
        on_bytes(max(0, size - counted))  # those that came with the reply
    finally:
        node.inflow.end_arrival(size, begun, trio.current_time())


async def store_small_shard(node: RemoteNode, drive: DriveId, request: rpc.StoreShard) -> None:
    """Makes a shard durable, in the messages that also carry the PREPARE of its record (ADR 34). Raises DriveError.

    After a cancellation, the write may still take effect.
    """
    answer: Reply | rpc.ShardStored | None = None
    answered = Waiter()

    def on_answer(reply: Reply | rpc.ShardStored) -> None:
        nonlocal answer
        answer = reply
        answered.wake()

    await trio.lowlevel.checkpoint_if_cancelled()
    node.submit(drive, request, on_answer)
    if answer is None:
        await answered.sleep()  # the stream fails the operation if it expires or the node goes down
    if isinstance(answer, Failed):
        raise DriveError(answer.reason)
    if not isinstance(answer, rpc.ShardStored):
        raise DriveError(f"{type(answer).__name__} is not a valid answer to a shard")
    if answer.failure is not None:
        raise rpc.ERRORS[answer.failure.kind](answer.failure.reason)
