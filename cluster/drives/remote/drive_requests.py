"""Executes RPCs from other nodes on this node's drives."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
import trio

from cluster.base.ids import DataId, DriveId
from cluster.base.supervision import run_together
from cluster.base.wire import CallRefused, Header, WireError
from cluster.drives.drive import Drive, DriveError
from cluster.drives.remote import messages as rpc
from cluster.drives.remote.register_codec import fit_page, pack_reply, unpack_request
from cluster.register.messages import Failed, Page, Reply, ignore_reply
from cluster.transport.mux.stream import Waiter
from cluster.transport.rpc.calls import Call
from cluster.transport.rpc.framing import MAX_MESSAGE

_GATHER_SECONDS = 0.003  # how long an answer waits for those of the node's other drives
NO_SUCH_DRIVE = rpc.DriveFailure(rpc.FailureKind.FAILED, "the node has no such drive", None)


class Caller(msgspec.Struct, frozen=True):
    """The reply channel of one RPC. `header` creates a fresh header for each message."""

    call: Call
    header: Callable[[], Header]

    def encode(self, reply: rpc.NodeReply) -> bytes:
        """Encodes a reply with its header."""
        return rpc.REPLIES.encode(rpc.ReplyMessage(self.header(), reply))

    async def reply(
        self, reply: rpc.NodeReply, body: Sequence[memoryview] = (), *, last: bool = False
    ) -> None:
        """Sends one reply and the body that it announces. With `last`, the stream is then closed."""
        await self.call.send(self.encode(reply), body, last=last)

    async def answer(self, answers: Sequence[rpc.Answer]) -> None:
        """Sends the answers to register operations, split into several messages if they do not fit into one."""
        message = self.encode(rpc.Answers(tuple(answers)))
        if len(message) <= MAX_MESSAGE:
            await self.call.send(message)
        elif len(answers) > 1:
            half = len(answers) // 2
            await self.answer(answers[:half])
            await self.answer(answers[half:])
        else:
            one = answers[0]
            failed = pack_reply(Failed(f"the answer has {len(message)} bytes"))
            await self.answer([rpc.Answer(one.number, one.state, failed)])


class RegisterAnswers:
    """Collects and sends the answers to the register operations of one RPC. `run` must be running.

    The drives that got the same request share one message, unless one of them is late (ADR 34).
    """

    def __init__(self, caller: Caller, drives: Callable[[], Mapping[DriveId, Drive]]) -> None:
        self._caller, self._drives = caller, drives
        self._answers: list[rpc.Answer] = []
        self._is_due = False  # `_answers` completes a request, or a refusal is to be sent
        self._answered = Waiter()
        self._refused: CallRefused | None = None
        self.open = 0  # operations without an answer

    def submit(self, submit: rpc.Submit) -> None:
        """Submits operations to this node's drives. Raises WireError."""
        # All operations are checked before the first one takes effect.
        requests = [unpack_request(operation.request) for operation in submit.operations]
        drives = self._drives()
        for request, operation in zip(requests, submit.operations, strict=True):
            pending = {number for _, number in operation.drives if number is not None}
            for drive_id, number in operation.drives:
                drive = drives.get(DriveId(drive_id))
                if number is None:
                    if drive is not None:
                        drive.submit(request, ignore_reply)
                    continue
                self.open += 1
                if drive is None:
                    self._add(pending, number, None, Failed("the node has no such drive"))
                else:
                    drive.submit(request, partial(self._add, pending, number, drive))

    def refuse(self, refused: CallRefused) -> None:
        """Ends the RPC with a refusal."""
        self._refused, self._is_due = refused, True
        self._answered.wake()

    async def run(self) -> None:
        """Sends answers as they become available, batching those of one tick. Raises TransportError."""
        while self._refused is None:
            if not self._answers:
                await self._answered.sleep()
            if not self._is_due:
                with trio.move_on_after(_GATHER_SECONDS):
                    while not self._is_due:
                        await self._answered.sleep()
            answers, self._answers, self._is_due = self._answers, [], False
            self.open -= len(answers)
            if answers:
                await self._caller.answer(answers)
        await self._caller.reply(self._refused, last=True)

    def _add(self, pending: set[int], number: int, drive: Drive | None, reply: Reply) -> None:
        if isinstance(reply, Page):
            reply = fit_page(reply, rpc.MAX_BATCH)
        state = None if drive is None else drive.state
        self._answers.append(rpc.Answer(number, state, pack_reply(reply)))
        pending.discard(number)
        self._is_due = self._is_due or not pending
        self._answered.wake()


# Requests with one small reply.
_SimpleRequest = (
    rpc.ReadDigests | rpc.StatShard | rpc.ReportBadShard | rpc.AskStatus | rpc.CheckReferences
)


async def serve_drive_request(
    caller: Caller, drive: Drive, request: rpc.OpenStage | _SimpleRequest
) -> None:
    """Executes a request on one drive and sends the reply. Raises WireError, FramingError or TransportError."""
    try:
        if isinstance(request, rpc.OpenStage):
            await _write_shard(caller, drive, request)
        else:
            async with caller.call.while_wanted():
                reply = await _answer_simple(drive, request)
            await caller.reply(reply, last=True)
    except DriveError as error:
        await caller.reply(rpc.pack_error(error, drive.state), last=True)


async def _answer_simple(drive: Drive, request: _SimpleRequest) -> rpc.NodeReply:
    match request:
        case rpc.ReadDigests():
            digests = await drive.read_digests(request.shard.header, request.stripes)
            return rpc.Digests(drive.state, digests)
        case rpc.StatShard():
            size = await drive.stat_shard(DataId(request.data_id), request.position)
            return rpc.Size(drive.state, size)
        case rpc.ReportBadShard():
            drive.report_bad_shard(request.shard.header, request.reason)
            return rpc.Stored(drive.state)
        case rpc.CheckReferences():
            await drive.check_references(request.checks)
            return rpc.Stored(drive.state)
        case rpc.AskStatus():
            return rpc.pack_status(await drive.status())


async def serve_transfers(
    caller: Caller, drives: Mapping[DriveId, Drive], request: rpc.TransferShards
) -> None:
    """Executes the operations concurrently, and sends each result as soon as it is known.

    Raises WireError or FramingError. It also raises TransportError when the stream ends, even after the last result.
    """
    operations, call = request.operations, caller.call
    if not rpc.fit_one_transfer(operations):
        raise WireError(f"{len(operations)} shard operations exceed the limits of one RPC")
    bodies = [
        await _receive_blocks(call, one.lengths) if isinstance(one, rpc.WriteShard) else []
        for one in operations
    ]
    sending, left = trio.Lock(), len(operations)

    async def serve(index: int) -> None:
        nonlocal left
        operation = operations[index]
        result, blocks = await _transfer(
            drives.get(DriveId(operation.drive)), operation, bodies[index]
        )
        try:
            sending.acquire_nowait()
        except trio.WouldBlock:
            await sending.acquire()
        try:
            left -= 1
            await caller.reply(rpc.Transferred(index, result), blocks, last=not left)
        finally:
            sending.release()

    await run_together(call.wait_ended, *(partial(serve, index) for index in range(left)))


async def _transfer(
    drive: Drive | None, operation: rpc.ShardOperation, body: Sequence[memoryview]
) -> tuple[rpc.ShardResult, Sequence[memoryview]]:
    """Executes one operation, and returns its result and the blocks that were read."""
    if drive is None:
        return NO_SUCH_DRIVE, ()
    header = operation.shard.header
    try:
        if isinstance(operation, rpc.ReadBlocks):
            blocks = await drive.read_blocks(header, operation.first, operation.lengths)
            crcs = rpc.block_crcs(header, operation.first, blocks)
            return rpc.Blocks(drive.state, tuple(map(len, blocks)), crcs), blocks
        rpc.check_block_crcs(header, 0, body, operation.crcs)
        stage = drive.open_stage(header, operation.size_hint)
        try:
            await stage.close(operation.digests, body)
        finally:
            stage.abort()
    except DriveError as error:
        return rpc.pack_error(error, drive.state), ()
    return rpc.Stored(drive.state), ()


async def _write_shard(caller: Caller, drive: Drive, request: rpc.OpenStage) -> None:
    """Writes a shard as it arrives. Nothing is received during a write, so a slow drive slows its sender down."""
    header, written, call = request.shard.header, 0, caller.call
    stage = drive.open_stage(header, request.size_hint)
    try:
        if request.confirm:
            await caller.reply(rpc.Stored(drive.state))
        while isinstance(run := rpc.STAGES.decode(await call.receive_message()), rpc.StageBlocks):
            if sum(run.lengths) > rpc.MAX_RUN:
                raise WireError(f"{len(run.lengths)} blocks of {sum(run.lengths)} bytes")
            blocks = await _receive_blocks(call, run.lengths)
            rpc.check_block_crcs(header, written, blocks, run.crcs)
            await stage.write(blocks)
            written += len(blocks)
            del blocks  # a slow client may take a long time to send the next ones
        async with call.while_wanted():
            await stage.close(run.digests)
        await caller.reply(rpc.Stored(drive.state), last=True)
    finally:
        stage.abort()


async def _receive_blocks(call: Call, lengths: Sequence[int]) -> list[memoryview]:
    # A single large buffer would be fresh memory, whose page faults cost more than receiving the bytes.
    blocks = [memoryview(bytearray(length)) for length in lengths]
    await call.receive_body(blocks)
    return blocks
