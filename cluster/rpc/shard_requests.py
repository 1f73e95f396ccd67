"""Executes the RPCs of other processes that read and write the blocks of this node's shards (ADR 32)."""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

import trio

from cluster.base.ids import DriveId
from cluster.base.path_sizes import ROW_SHARD_BYTES
from cluster.base.wire import WireError
from cluster.drives.drive import Drive, DriveError
from cluster.erasure.shard_format import block_crcs
from cluster.rpc import messages as rpc
from cluster.rpc.drive_requests import NO_SUCH_DRIVE, Caller, write_whole
from cluster.rpc.framing import FramingError
from cluster.transport.base import TransportError

# Buffers for blocks of the usual size are reused, because zeroing new ones costs as much as filling them.
_BLOCK_BYTES: Final = 64 << 10
_MAX_SPARE_BLOCKS: Final = 64
_spare: list[memoryview] = []

FindDrive = Callable[[DriveId], Drive | None]


def _take_blocks(lengths: Sequence[int]) -> list[memoryview]:
    """Returns a buffer for each of these lengths. A reused one still holds its old bytes."""
    return [
        _spare.pop() if _spare and length == _BLOCK_BYTES else memoryview(bytearray(length))
        for length in lengths
    ]


def _recycle(blocks: list[memoryview]) -> None:
    """Empties `blocks`, and keeps some for reuse. It must not follow an error, after which a thread may use them."""
    _spare.extend(block for block in blocks if len(block) == _BLOCK_BYTES)
    del _spare[:-_MAX_SPARE_BLOCKS]
    blocks.clear()


async def serve_transfers(
    caller: Caller, find_drive: FindDrive, request: rpc.TransferShards
) -> None:
    """Executes the operations, and sends each result as soon as it is known.

    Reads that the page cache serves are done at once, and the other operations concurrently. Raises WireError,
    FramingError or TransportError.
    """
    operations = request.operations
    if not rpc.fit_one_transfer(operations):
        raise WireError(f"{len(operations)} shard operations exceed the limits of one RPC")
    bodies: dict[int, list[memoryview]] = {}
    for index, operation in enumerate(operations):
        if isinstance(operation, rpc.WriteShard):
            bodies[index] = _take_blocks(operation.lengths)
            await caller.call.receive_body(bodies[index])
    transfers = _Transfers(caller, find_drive, operations)
    for index in range(len(operations)):
        is_read = index not in bodies
        if is_read and not await transfers.send_cached(index):
            bodies[index] = []  # it has to wait for the disk, like the writes
    if bodies:
        await transfers.run(bodies)


class _Transfers:
    """The operations of one TransferShards, whose request has been received completely."""

    def __init__(
        self,
        caller: Caller,
        find_drive: FindDrive,
        operations: Sequence[rpc.ShardOperation],
    ) -> None:
        self._caller = caller
        self._find_drive = find_drive
        self._operations = operations
        self._unanswered = len(operations)
        self._error: Exception | None = None

    async def send_cached(self, index: int) -> bool:
        """Answers a read from the page cache, or returns False. The caller of the RPC verifies the CRCs."""
        read = self._operations[index]
        assert isinstance(read, rpc.ReadBlocks)
        drive = self._find_drive(DriveId(read.drive))
        if drive is None or read.verify or sum(read.lengths) <= ROW_SHARD_BYTES:
            return False
        shard = drive.find_local(read.shard.header)
        if shard is None:
            return False
        blocks = _take_blocks(read.lengths)
        crcs = shard.read_cached(read.first, blocks)
        if crcs is not None:
            await self._send(index, rpc.Blocks(drive.state, read.lengths, crcs), blocks)
        _recycle(blocks)
        return crcs is not None

    async def run(self, bodies: Mapping[int, list[memoryview]]) -> None:
        """Executes operations concurrently, until all are answered or the caller is gone.

        `bodies` has the index of each operation to execute, with the blocks to write, or with none for a read.
        """
        sending = trio.Lock()

        async def serve(index: int) -> None:
            try:
                result, blocks = await self._execute(self._operations[index], bodies[index])
                try:
                    sending.acquire_nowait()  # `acquire` would cost a task switch each time
                except trio.WouldBlock:
                    await sending.acquire()
                try:
                    await self._send(index, result, blocks)
                finally:
                    sending.release()
            except (TransportError, WireError) as error:
                self._error = self._error or error
                nursery.cancel_scope.cancel()

        async with trio.open_nursery() as nursery:
            for index in bodies:
                nursery.start_soon(serve, index)
            try:
                await self._caller.call.wait_ended()  # the last result ends the stream, too
            except (TransportError, FramingError) as error:
                self._error = self._error or error
            nursery.cancel_scope.cancel()
        if self._error is not None:
            raise self._error

    async def _execute(
        self, operation: rpc.ShardOperation, body: list[memoryview]
    ) -> tuple[rpc.ShardResult, Sequence[memoryview]]:
        """Returns the result of one operation, and the blocks that were read."""
        drive = self._find_drive(DriveId(operation.drive))
        if drive is None:
            return NO_SUCH_DRIVE, ()
        header = operation.shard.header
        try:
            if isinstance(operation, rpc.ReadBlocks):
                blocks = await drive.read_blocks(header, operation.first, operation.lengths)
                crcs = block_crcs(header, operation.first, blocks)
                return rpc.Blocks(drive.state, tuple(map(len, blocks)), crcs), blocks
            await write_whole(
                drive, header, operation.size_hint, body, operation.crcs, operation.digests
            )
        except DriveError as error:
            return rpc.pack_error(error, drive.state), ()
        _recycle(body)
        return rpc.Stored(drive.state), ()

    async def _send(
        self, index: int, result: rpc.ShardResult, blocks: Sequence[memoryview]
    ) -> None:
        """Sends the result of one operation, and the blocks that it has read. The last result closes the stream."""
        self._unanswered -= 1
        is_last = self._unanswered == 0
        if is_last:
            self._caller.call.note_all_received()
        await self._caller.reply(rpc.Transferred(index, result), blocks, last=is_last)


async def serve_stage(caller: Caller, drive: Drive, request: rpc.OpenStage) -> None:
    """Writes a shard as it arrives. Nothing is received during a write, so a slow drive slows its sender down.

    Raises WireError, FramingError or TransportError.
    """
    try:
        await _write_shard(caller, drive, request)
    except DriveError as error:
        await caller.reply(rpc.pack_error(error, drive.state), last=True)


async def _write_shard(caller: Caller, drive: Drive, request: rpc.OpenStage) -> None:
    """Passes the blocks of a stage to the drive until StageClose, and replies once the shard is durable.

    The shard is discarded if the RPC ends earlier. Raises DriveError, and the errors of `serve_stage`.
    """
    header = request.shard.header
    written = 0
    call = caller.call
    stage = drive.open_stage(header, request.size_hint)
    try:
        if request.confirm:
            await stage.write(())
            await caller.reply(rpc.Stored(drive.state))
        while True:
            message = rpc.STAGES.decode(await call.receive_message())
            if isinstance(message, rpc.StageClose):
                break
            if isinstance(message, rpc.StageFlush):
                await caller.reply(rpc.Stored(drive.state))
                continue
            if sum(message.lengths) > rpc.MAX_RUN:
                raise WireError(f"{len(message.lengths)} blocks of {sum(message.lengths)} bytes")
            blocks = _take_blocks(message.lengths)
            await call.receive_body(blocks)
            rpc.check_block_crcs(header, written, blocks, message.crcs)
            await stage.write(blocks)
            written += len(blocks)
            _recycle(blocks)  # a slow client may take a long time to send the next ones
        async with call.while_wanted():
            await stage.close(message.digests)
        call.note_all_received()
        await caller.reply(rpc.Stored(drive.state), last=True)
    finally:
        stage.abort()
