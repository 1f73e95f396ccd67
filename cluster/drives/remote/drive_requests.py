"""Executes RPCs from other nodes on this node's drives."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec

from cluster.base.ids import DataId, DriveId
from cluster.base.wire import CallRefused, Header, WireError
from cluster.drives.drive import Drive, DriveError
from cluster.drives.remote import messages as rpc
from cluster.drives.remote.register_codec import fit_page, pack_reply, unpack_request
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import Failed, Page, Reply, ignore_reply
from cluster.transport.mux.stream import Waiter
from cluster.transport.rpc.calls import Call
from cluster.transport.rpc.framing import MAX_MESSAGE, Message


class Caller(msgspec.Struct, frozen=True):
    """The reply channel of one RPC. `header` creates a fresh header for each message."""

    call: Call
    header: Callable[[], Header]

    def encode(self, reply: rpc.NodeReply) -> bytes:
        """Encodes a reply with its header."""
        return rpc.REPLIES.encode(rpc.ReplyMessage(self.header(), reply))

    async def reply(self, reply: rpc.NodeReply, *, last: bool = False) -> None:
        """Sends one reply."""
        await self.call.send_message(self.encode(reply), last=last)

    async def answer(self, answers: Sequence[rpc.Answer]) -> None:
        """Sends the answers to register operations, split into several messages if they do not fit into one."""
        message = self.encode(rpc.Answers(tuple(answers)))
        if len(message) <= MAX_MESSAGE:
            if not self.call.send_message_now(message):
                await self.call.send_message(message)
        elif len(answers) > 1:
            half = len(answers) // 2
            await self.answer(answers[:half])
            await self.answer(answers[half:])
        else:
            one = answers[0]
            failed = pack_reply(Failed(f"the answer has {len(message)} bytes"))
            await self.answer([rpc.Answer(one.number, one.state, failed)])


class RegisterAnswers:
    """Collects and sends the answers to the register operations of one RPC. `run` must be running."""

    def __init__(self, caller: Caller, drives: Callable[[], Mapping[DriveId, Drive]]) -> None:
        self._caller, self._drives = caller, drives
        self._answers: list[rpc.Answer] = []
        self._answered = Waiter()
        self._refused: CallRefused | None = None
        self.open = 0  # operations without an answer

    def submit(self, submit: rpc.Submit) -> None:
        """Submits operations to this node's drives. Raises WireError."""
        # All operations are checked before the first one takes effect.
        requests = [unpack_request(operation.request) for operation in submit.operations]
        drives = self._drives()
        for request, operation in zip(requests, submit.operations, strict=True):
            for drive_id, number in operation.drives:
                drive = drives.get(DriveId(drive_id))
                if number is None:
                    if drive is not None:
                        drive.submit(request, ignore_reply)
                    continue
                self.open += 1
                if drive is None:
                    self._add(number, None, Failed("the node has no such drive"))
                else:
                    drive.submit(request, partial(self._add, number, drive))

    def refuse(self, refused: CallRefused) -> None:
        """Ends the RPC with a refusal."""
        self._refused = refused
        self._answered.wake()

    async def run(self) -> None:
        """Sends answers as they become available, batching those of one tick. Raises TransportError."""
        while self._refused is None:
            if not self._answers:
                await self._answered.sleep()
            answers, self._answers = self._answers, []
            self.open -= len(answers)
            if answers:
                await self._caller.answer(answers)
        await self._caller.reply(self._refused, last=True)

    def _add(self, number: int, drive: Drive | None, reply: Reply) -> None:
        if isinstance(reply, Page):
            reply = fit_page(reply, rpc.MAX_BATCH)
        state = None if drive is None else drive.state
        self._answers.append(rpc.Answer(number, state, pack_reply(reply)))
        self._answered.wake()


# Requests with one small reply.
_SimpleRequest = (
    rpc.ReadDigests | rpc.StatShard | rpc.ReportBadShard | rpc.AskStatus | rpc.CheckReferences
)


async def serve_drive_request(
    caller: Caller, drive: Drive, request: rpc.OpenStage | rpc.ReadBlocks | _SimpleRequest
) -> None:
    """Executes a request on one drive and sends the reply. Raises WireError, FramingError or TransportError."""
    try:
        if isinstance(request, rpc.OpenStage):
            await _write_shard(caller, drive, request)
        elif isinstance(request, rpc.ReadBlocks):
            await _read_blocks(caller, drive, request)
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


async def _read_blocks(caller: Caller, drive: Drive, request: rpc.ReadBlocks) -> None:
    header = request.shard.header
    if sum(request.lengths) > rpc.MAX_READ:
        raise WireError(f"a read of {sum(request.lengths)} bytes")
    async with caller.call.while_wanted():
        blocks = await drive.read_blocks(header, request.first, request.lengths)
    crcs = rpc.block_crcs(header, request.first, blocks)
    lengths = tuple(map(len, blocks))
    reply = caller.encode(rpc.Blocks(drive.state, lengths, crcs))
    await caller.call.send_body(reply, blocks, last=True)


async def _write_shard(caller: Caller, drive: Drive, request: rpc.OpenStage) -> None:
    header, written = request.shard.header, 0
    stage = drive.open_stage(header, request.size_hint)
    try:
        if request.confirm:
            await caller.reply(rpc.Stored(drive.state))
        while True:
            event = await caller.call.receive()
            if not isinstance(event, Message):
                return  # the stream ended without StageClose, so the shard is discarded
            message = rpc.STAGES.decode(event.payload)
            if isinstance(message, rpc.StageClose):
                async with caller.call.while_wanted():
                    await stage.close(message.digests)
                await caller.reply(rpc.Stored(drive.state), last=True)
                return
            await stage.write(await _receive_blocks(caller.call, header, written, message))
            await caller.call.grant(sum(message.lengths))
            written += len(message.lengths)
    finally:
        stage.abort()


async def _receive_blocks(
    call: Call, header: ShardHeader, first: int, announced: rpc.StageBlocks
) -> list[memoryview]:
    """Receives the blocks that a message has announced.

    No flow-control credit is granted here, because the sender must get it only after the blocks are written.
    """
    size = sum(announced.lengths)
    if size > rpc.MAX_RUN or len(announced.crcs) != len(announced.lengths):
        raise WireError(f"{len(announced.lengths)} blocks of {size} bytes")
    body = memoryview(bytearray(size))
    await call.receive_body(body, grant=False)
    return rpc.cut_blocks(header, first, announced.lengths, announced.crcs, body)
