"""Executes RPCs from other nodes on this node's drives."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial

import msgspec
import trio

from cluster.base.ids import DataId, DriveId
from cluster.base.wire import CallRefused, Header, WireError
from cluster.drives.drive import Blob, Drive, DriveError
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import Failed, Page, Reply, Request, Withdraw, ignore_reply
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.framing import MAX_MESSAGE
from cluster.rpc.register_codec import check_row_keys, fit_bounds, fit_page
from cluster.transport.mux.stream import Waiter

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
            oversized = answers[0]
            failed = Failed(f"the answer has {len(message)} bytes")
            await self.answer([rpc.Answer(oversized.number, oversized.state, failed)])


class RegisterAnswers:
    """Collects and sends the answers to the register operations of one RPC. `run` must be running.

    The drives that got the same request share one message, unless one of them is late (ADR 34).
    """

    def __init__(
        self, caller: Caller, drives: Callable[[], Mapping[DriveId, Drive]], nursery: trio.Nursery
    ) -> None:
        """`nursery` runs the writes of small shards."""
        self._caller = caller
        self._drives = drives
        self._nursery = nursery
        self._answers: list[rpc.Answer] = []
        self._is_due = False  # `_answers` completes a request, or a refusal is to be sent
        self._answered = Waiter()
        self._refused: CallRefused | None = None
        self._reads: dict[int, Withdraw] = {}  # the unanswered ones that can be withdrawn
        self.open = 0  # operations without an answer

    def submit(self, submit: rpc.Submit) -> None:
        """Submits operations to this node's drives. Raises WireError."""
        # All operations are checked before the first one takes effect.
        requests = [_unpack(operation) for operation in submit.operations]
        drives = self._drives()
        # The answers of one operation are sent together, once its set of unanswered numbers is empty. All small shards
        # of the message share one such set.
        storing = set[int]()
        for request, operation in zip(requests, submit.operations, strict=True):
            if isinstance(request, rpc.WithdrawRead):
                withdraw = self._reads.pop(request.number, None)
                if withdraw is not None:
                    withdraw()
                continue
            pending = {number for _, number in operation.drives if number is not None}
            for drive_id, number in operation.drives:
                drive = drives.get(DriveId(drive_id))
                if number is None:  # the caller wants no answer
                    if drive is not None and not isinstance(request, ShardHeader):
                        drive.submit(request, ignore_reply)
                    continue
                self.open += 1
                if drive is None:
                    self._add_answer(pending, number, None, Failed("the node has no such drive"))
                elif isinstance(request, ShardHeader):
                    assert isinstance(operation.request, rpc.StoreShard)
                    storing.add(number)
                    done = partial(self._add_answer, storing, number, drive)
                    self._nursery.start_soon(_store_small, drive, request, operation.request, done)
                else:
                    withdraw = drive.submit(
                        request, partial(self._add_answer, pending, number, drive)
                    )
                    # The drive may have answered already.
                    if withdraw is not None and number in pending:
                        self._reads[number] = withdraw

    def withdraw_reads(self) -> None:
        """Withdraws the unanswered reads, after the RPC has ended."""
        while self._reads:
            _, withdraw = self._reads.popitem()
            withdraw()

    def refuse(self, refused: CallRefused) -> None:
        """Ends the RPC with a refusal."""
        self._refused = refused
        self._is_due = True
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
            answers = self._answers
            self._answers = []
            self._is_due = False
            self.open -= len(answers)
            if answers:
                await self._caller.answer(answers)
        await self._caller.reply(self._refused, last=True)

    def _add_answer(
        self, pending: set[int], number: int, drive: Drive | None, reply: Reply | rpc.ShardStored
    ) -> None:
        """Queues the answer to the operation `number`. `drive` is None if this node does not have it.

        `pending` holds the unanswered numbers of the operations that are to be answered together. Once it is empty, the
        answers are sent without further delay.
        """
        if isinstance(reply, Page):
            reply = fit_page(reply, rpc.MAX_BATCH)
        state = None if drive is None else drive.state
        self._answers.append(rpc.Answer(number, state, fit_bounds(reply)))
        pending.discard(number)
        self._reads.pop(number, None)
        if not pending:
            self._is_due = True
        self._answered.wake()


def _unpack(operation: rpc.RegisterCall) -> Request | ShardHeader | rpc.WithdrawRead:
    """Returns the register message, or the header of a StoreShard. Raises WireError."""
    request = operation.request
    if isinstance(request, rpc.WithdrawRead):
        if any(number is not None for _, number in operation.drives):
            raise WireError("a withdrawal must not ask for an answer")
        return request
    if not isinstance(request, rpc.StoreShard):
        check_row_keys(request)
        return request
    if len(operation.drives) != 1 or operation.drives[0][1] is None:
        raise WireError("a shard must go to one drive, and ask for an answer")
    return request.shard.header


async def _store_small(
    drive: Drive,
    header: ShardHeader,
    request: rpc.StoreShard,
    done: Callable[[rpc.ShardStored], None],
) -> None:
    """Writes the shard of a StoreShard to the drive, and passes the answer to `done`, even after a failure."""
    try:
        await write_whole(
            drive, header, len(request.block), [request.block], request.crc, request.digest
        )
    except DriveError as error:
        done(rpc.ShardStored(rpc.pack_error(error, drive.state)))
    else:
        done(rpc.ShardStored())


async def write_whole(
    drive: Drive,
    header: ShardHeader,
    size_hint: int,
    blocks: Sequence[Blob],
    crcs: bytes,
    digests: bytes,
) -> None:
    """Verifies a shard that has been received completely, and makes it durable. Raises DriveError.

    `crcs` are the sender's checksums of the blocks, and `digests` the stripe digests that are stored with the shard.
    """
    rpc.check_block_crcs(header, 0, blocks, crcs)
    stage = drive.open_stage(header, size_hint)
    try:
        await stage.close(digests, blocks)
    finally:
        stage.abort()


# Requests with one small reply.
_SimpleRequest = (
    rpc.ReadDigests | rpc.StatShard | rpc.ReportBadShard | rpc.AskStatus | rpc.CheckReferences
)


async def serve_drive_request(caller: Caller, drive: Drive, request: _SimpleRequest) -> None:
    """Executes a request on one drive and sends the reply. Raises WireError, FramingError or TransportError."""
    try:
        async with caller.call.while_wanted():
            reply = await _answer_simple(drive, request)
        await caller.reply(reply, last=True)
    except DriveError as error:
        await caller.reply(rpc.pack_error(error, drive.state), last=True)


async def _answer_simple(drive: Drive, request: _SimpleRequest) -> rpc.NodeReply:
    """Calls the drive's method for a request, and returns the reply. Raises DriveError."""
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
