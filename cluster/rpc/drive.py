"""A proxy for a drive of another node, which turns each method of the drive interface into an RPC."""

from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import asynccontextmanager, suppress
from typing import NoReturn

import trio

from cluster.base.ids import DataId, DriveId
from cluster.base.path_sizes import SMALL_SHARD_BYTES
from cluster.drives.drive import (
    FULL,
    STAGING,
    UNLIMITED,
    Blob,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    LocalShard,
    Stage,
)
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader, block_crcs
from cluster.register.messages import ReplyTo, Request, Withdraw
from cluster.register.remote_bodies import ReferenceCheck
from cluster.rpc import messages as rpc
from cluster.rpc.calls import Call
from cluster.rpc.errors import CALL_ERRORS
from cluster.rpc.node import RemoteNode
from cluster.rpc.transfers import WRITE_SECONDS, as_drive_error, store_small_shard, transfer_shard
from cluster.transport.base import PeerDownError, StreamBrokenError

_FAILURE_SECONDS = 1.0  # time to wait for the peer's reason for ending a stage


class RemoteDrive:
    """The Drive implementation for a drive of another node."""

    def __init__(self, node: RemoteNode, drive_id: DriveId, *, position: int = 0) -> None:
        """`position` is only shown in the status of a drive that cannot be reached."""
        self._node = node
        self._drive_id = drive_id
        self._position = position

    @property
    def drive_id(self) -> DriveId:
        """The drive's identity, from the layout."""
        return self._drive_id

    @property
    def state(self) -> DriveState:
        """The state given in the latest reply, or MISSING while the node is down."""
        return self._node.state(self._drive_id)

    @property
    def inflow(self) -> Inflow | None:
        """The estimate of how fast shards arrive from the drive's node, which all its drives share."""
        return self._node.inflow

    @property
    def cost(self) -> float:
        """The average round-trip time to the drive's node in seconds, or infinity while that is down."""
        return self._node.cost

    def submit(self, request: Request, reply: ReplyTo) -> Withdraw | None:
        """See Drive."""
        return self._node.submit(self._drive_id, request, reply)

    def open_stage(self, header: ShardHeader, size_hint: int, *, for_repair: bool = False) -> Stage:
        """See Drive."""
        if self.state in FULL:
            raise DriveFullError("the drive is full")
        if self.state not in STAGING:
            raise DriveError(self._node.reason or f"the drive is {self.state.value}")
        return _RemoteStage(self._node, self._drive_id, header, size_hint)

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        """See Drive. The CRCs are verified here. If one is wrong, the peer is asked to verify its own copy."""
        blocks = into or [memoryview(bytearray(length)) for length in lengths]
        shard = rpc.pack_shard(header)
        size = sum(lengths)
        inflow = self._node.inflow
        for verify in (False, True):
            read = rpc.ReadBlocks(self._drive_id, shard, first, tuple(lengths), verify)
            inflow.open_read(size, trio.current_time())
            try:
                result = await transfer_shard(self._node, read, blocks)
            finally:
                inflow.close_read(size, trio.current_time())
            reply = _check_reply(self._node, self._drive_id, result, rpc.Blocks)
            if reply.crcs == block_crcs(header, first, blocks):
                return blocks
        raise DriveError("a block was corrupted in transit")

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        """See Drive."""
        request = rpc.ReadDigests(self._drive_id, rpc.pack_shard(header), stripes)
        return (await self._ask(request, rpc.Digests)).digests

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        """Returns None, because this process cannot open the files of another node."""
        del header
        return None

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        """See Drive."""
        return (await self._ask(rpc.StatShard(self._drive_id, data_id, position), rpc.Size)).size

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        """See Drive."""
        await self._ask(rpc.CheckReferences(self._drive_id, tuple(checks)), rpc.Stored)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        """See Drive. If the node is unreachable, the report is lost and the shard is left to the drive's scrubber."""
        request = rpc.ReportBadShard(self._drive_id, rpc.pack_shard(header), reason[:1024])

        async def send() -> None:
            with suppress(DriveError):
                await self._ask(request, rpc.Stored)

        self._node.spawn(send)

    async def status(self) -> DriveStatus:
        """See Drive. If the node is down, this reports the drive as MISSING without waiting."""
        try:
            with self._node.while_up():
                reply = await self._ask(rpc.AskStatus(self._drive_id), rpc.Status)
            status = rpc.unpack_status(reply, self._drive_id)
        except PeerDownError as error:
            reason = str(error)
        except DriveError as error:
            reason = f"node {self._node.name}: {error}"
        else:
            self._node.drive_paths[self._drive_id] = status.path
            return status
        return DriveStatus(
            drive=self._drive_id,
            path=f"node {self._node.name}",
            position=self._position,
            state=DriveState.MISSING,
            reason=reason,
            usage=None,
            missing_shards=None,
            last_path=self._node.drive_paths.get(self._drive_id, ""),
        )

    async def _ask[ReplyT: (rpc.Stored, rpc.Blocks, rpc.Digests, rpc.Size, rpc.Status)](
        self, request: rpc.NodeRequest, kind: type[ReplyT]
    ) -> ReplyT:
        """Sends a request, and returns its reply, which must be of the class `kind`. Raises DriveError."""
        try:
            reply = await self._node.ask(request)
        except CALL_ERRORS as error:
            raise DriveError(str(error)) from error
        return _check_reply(self._node, self._drive_id, reply, kind)


def _check_reply[ReplyT: (rpc.Stored, rpc.Blocks, rpc.Digests, rpc.Size, rpc.Status)](
    node: RemoteNode, drive: DriveId, reply: rpc.NodeReply | rpc.ShardResult, kind: type[ReplyT]
) -> ReplyT:
    """Returns the reply if it has the expected type, or raises DriveError. Also records the drive's state."""
    if isinstance(reply, rpc.DriveFailure):
        node.set_state(drive, reply.state)
        raise rpc.ERRORS[reply.kind](reply.reason)
    if not isinstance(reply, kind):
        raise DriveError(f"{type(reply).__name__} is not a valid reply to this RPC")
    node.set_state(drive, reply.state)
    return reply


class _RemoteStage:
    """The Stage implementation of a RemoteDrive. A shard that arrives in several writes has an RPC of its own."""

    def __init__(
        self, node: RemoteNode, drive: DriveId, header: ShardHeader, size_hint: int
    ) -> None:
        self._node = node
        self._drive = drive
        self._header = header
        self._size_hint = size_hint
        self._call: Call | None = None
        self._written = 0  # blocks
        self._is_busy = False
        self._is_over = False

    async def write(self, blocks: Sequence[Blob]) -> None:
        """See Stage.

        If these are the first blocks and more will follow, this waits until the drive has admitted the shard, so that
        the caller can still encode the body for other drives if it is refused.

        A later call without blocks waits until the drive has written all earlier ones.
        """
        is_first = self._call is None
        confirm = is_first and sum(map(len, blocks)) + 1 < self._size_hint  # more will follow
        flush = not is_first and not blocks
        async with self._use_call(confirm=confirm) as call:
            if flush:
                await call.send(rpc.STAGES.encode(rpc.StageFlush()))
            if confirm or flush:
                reply = await self._node.receive(call)
                _check_reply(self._node, self._drive, reply, rpc.Stored)
            await self._send_blocks(call, blocks)

    async def _send_blocks(self, call: Call, blocks: Sequence[Blob]) -> None:
        """Sends the next blocks of the shard, in runs that each follow a message with their lengths and CRCs."""
        for run in _split_runs(blocks):
            crcs = block_crcs(self._header, self._written, run)
            announcement = rpc.StageBlocks(tuple(map(len, run)), crcs)
            await call.send(rpc.STAGES.encode(announcement), run)
            self._written += len(run)

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """See Stage. If nothing was written before and `last` fits into one message, no RPC of its own is needed."""
        is_unused = self._call is None and not self._is_over
        if is_unused and len(list(_split_runs(last))) == 1:
            await self._write_whole(digests, last)
            return
        async with self._use_call() as call:
            await self._send_blocks(call, last)
            await call.send(rpc.STAGES.encode(rpc.StageClose(digests)))
            reply = await self._node.receive(call)
            _check_reply(self._node, self._drive, reply, rpc.Stored)
            call.note_all_received()
        await self._abandon()

    async def _write_whole(self, digests: bytes, blocks: Sequence[Blob]) -> None:
        """Stores a whole shard with one request, which travels with the register operations if the shard is small."""
        self._is_over = True
        shard = rpc.pack_shard(self._header)
        crcs = block_crcs(self._header, 0, blocks)
        lengths = tuple(map(len, blocks))
        is_small = len(blocks) == 1 and lengths[0] <= SMALL_SHARD_BYTES
        if is_small and self._node.takes_small_shards:
            small = rpc.StoreShard(shard, bytes(blocks[0]), crcs, digests)
            await store_small_shard(self._node, self._drive, small)
            return
        write = rpc.WriteShard(self._drive, shard, self._size_hint, lengths, crcs, digests)
        result = await transfer_shard(self._node, write, blocks)
        _check_reply(self._node, self._drive, result, rpc.Stored)

    def abort(self) -> None:
        """See Stage."""
        if self._is_over:
            return
        self._is_over = True
        call = self._call
        # A method that is still running resets the stream when it ends.
        if call is not None and not self._is_busy:
            self._node.spawn(call.abandon)

    @asynccontextmanager
    async def _use_call(self, *, confirm: bool = False) -> AsyncIterator[Call]:
        """Yields the stage's RPC, starting it if necessary.

        Any error in the block ends the stage. RPC errors are raised as DriveError.

        With `confirm`, a new RPC asks the peer to reply as soon as the drive has admitted the shard.
        """
        if self._is_over:
            raise DriveError("the stage has already ended")
        self._is_busy = True
        try:
            if self._call is None:
                shard = rpc.pack_shard(self._header)
                request = rpc.OpenStage(self._drive, shard, self._size_hint, confirm)
                # The hint of a body of unknown length is too small to be that of a shard with several writes.
                size = self._size_hint if self._size_hint > 1 else UNLIMITED
                with self._node.while_up():
                    self._call = await self._node.begin_call(
                        request, seconds=WRITE_SECONDS, size=size
                    )
            try:
                # Writes are not acknowledged before the close, so only the failure detector can notice a dead peer
                # here.
                with self._node.while_up():
                    yield self._call
            except StreamBrokenError:
                await self._raise_failure(self._call)
            if self._is_over:  # aborted after the block's last checkpoint
                await self._abandon()  # type: ignore[unreachable]
        except CALL_ERRORS as error:
            await self._abandon()
            raise as_drive_error(error) from error
        except BaseException:
            await self._abandon()  # noqa: ASYNC102 - shielded in itself
            raise
        finally:
            self._is_busy = False

    async def _abandon(self) -> None:
        """Ends the stage and its RPC. The peer discards the shard unless it has already been closed."""
        self._is_over = True
        if self._call is not None:
            await self._call.abandon()

    async def _raise_failure(self, call: Call) -> NoReturn:
        """Raises the error with which the peer ended the stage, or a generic one if its reply is late."""
        with trio.move_on_after(_FAILURE_SECONDS):
            reply = await self._node.receive(call)
            _check_reply(self._node, self._drive, reply, rpc.Stored)
        raise DriveError("the stage was ended by its node")


def _split_runs(blocks: Sequence[Blob]) -> Iterator[Sequence[Blob]]:
    """Splits blocks into runs that are small enough for one StageBlocks message."""
    run: list[Blob] = []
    size = 0
    for block in blocks:
        is_full = size + len(block) > rpc.MAX_RUN or len(run) == rpc.MAX_BLOCKS
        if run and is_full:
            yield run
            run = []
            size = 0
        run.append(block)
        size += len(block)
    if run:
        yield run
