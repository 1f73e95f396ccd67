"""Writes one shard file in a gateway, under a lease from the storage process (ADR 24)."""

import errno
import os
import threading
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

import trio

from cluster.base.ids import DriveId
from cluster.drives.drive import (
    FULL,
    STAGING,
    Blob,
    DriveError,
    DriveFullError,
    DriveState,
    Stage,
)
from cluster.engine.local.shards.files import ShardWriter
from cluster.erasure.shard_format import ShardHeader
from cluster.node.gateways.messages import BeginLease, EndLease, FileReply, SyncLease
from cluster.node.gateways.shard_files import ShardFiles
from cluster.rpc.node import RemoteNode

_WRITABLE = STAGING | {DriveState.READONLY}  # once admitted, a shard may use half of the reserve
_RETRY_SECONDS = 1.0
_Step = Callable[[ShardWriter], None]


class LeasedStage:
    """The Stage of a drive of the gateway's own node.

    It passes a shard on to `by_rpc` if the shard belongs into the index, replaces a file, or gets no lease.
    """

    def __init__(
        self,
        files: ShardFiles,
        node: RemoteNode,
        drive: DriveId,
        header: ShardHeader,
        size_hint: int,
        by_rpc: Stage,
    ) -> None:
        self._files = files
        self._node = node
        self._drive = drive
        self._header = header
        self._size_hint = size_hint
        self._by_rpc = by_rpc
        self._has_begun = False
        self._is_over = False  # it was closed or aborted
        self._lease: int | None = None  # its number, from the request until it is ended
        self._writer: ShardWriter | None = None  # None if the shard goes by RPC
        # An abandoned thread may still be writing when the lease is to end. The lock also guards the next two.
        self._lock = threading.Lock()
        self._has_file = False
        self._errno = 0  # of the call on the file that has failed

    async def write(self, blocks: Sequence[Blob]) -> None:
        """Appends blocks to the shard, as in Stage. The first call decides whether it goes into a file or by RPC."""
        # Only the last block of a shard can be short, so a short first one means a small shard.
        is_small = 0 < sum(map(len, blocks)) < self._header.block
        if not await self._try_step(lambda writer: writer.write(blocks), is_small=is_small):
            await self._by_rpc.write(blocks)

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        """Writes the last blocks, and makes the shard durable, as in Stage.

        The shard counts only when the storage process has found its drive still in service (I14).
        """
        is_small = sum(map(len, last)) <= self._files.row_bytes
        if await self._try_step(lambda writer: writer.finish(digests, last), is_small=is_small):
            assert self._writer is not None
            if self._writer.needs_group:
                await self._sync_in_group(self._writer)
            self._is_over = True
            await self._ask(self._end_lease(self._writer.payload_bytes))
        else:
            await self._by_rpc.close(digests, last)

    async def _sync_in_group(self, writer: ShardWriter) -> None:
        """Has the storage process sync the file together with those of all other processes."""

        def check(writer: ShardWriter) -> None:
            # Only a descriptor that was open during the writes is certain to learn of their errors.
            writer.write_back(wait=True)
            writer.close()

        assert self._lease is not None
        try:
            self._check_reply(await self._files.ask_alone(SyncLease(self._lease, self._drive)))
            await self._run_step(writer, check)
        except BaseException:
            self.abort()
            raise

    def abort(self) -> None:
        """Gives the shard up without waiting. The lease, if there is one, ends in the background."""
        self._by_rpc.abort()
        was_over = self._is_over
        self._is_over = True
        if not was_over and self._lease is not None:
            self._files.background.start_soon(self._give_up)

    async def _try_step(self, step: _Step, *, is_small: bool) -> bool:
        """Runs a step on the file, or returns False if the shard goes by RPC. Any error aborts the stage.

        The first step asks for a lease, unless `is_small` says that the shard belongs into the index.
        """
        try:
            self._require_open()
            is_first = not self._has_begun
            self._has_begun = True
            if is_first and not is_small:
                await self._begin_lease()
            if self._writer is not None:
                await self._run_step(self._writer, step)
        except BaseException:
            self.abort()
            raise
        return self._writer is not None

    async def _begin_lease(self) -> None:
        """Asks for the lease, and creates the writer if it is granted. Raises DriveError."""
        files = self._files
        header = self._header
        self._lease = next(files.lease_numbers)
        reply = await self._ask(BeginLease(self._lease, self._drive, header, self._size_hint))
        self._require_open()
        if reply.root:
            self._writer = ShardWriter(
                Path(os.fsdecode(reply.root)),
                files.cluster,
                header,
                files.ops,
                is_slow=reply.is_slow,
                in_group=reply.in_group,
            )
        else:
            self._lease = None

    async def _run_step(self, writer: ShardWriter, step: _Step) -> None:
        """Runs a step in a thread of the drive. If it fails, this ends the lease, and raises DriveError."""
        state = self._node.state(self._drive)
        if state not in _WRITABLE:
            kind = DriveFullError if state in FULL else DriveError
            raise kind(f"the drive is {state.value}")
        await self._files.threads_of(self._drive).run(partial(self._work, writer, step))
        self._require_open()
        if self._errno == errno.EEXIST and not self._has_file:
            # Only the storage process may replace an existing file, so the shard goes by RPC.
            self._writer = None
            self._errno = 0
        if self._writer is None or self._errno:
            await self._ask(self._end_lease())  # raises what the errno means for the drive

    def _work(self, writer: ShardWriter, step: _Step) -> None:
        """Creates the file if necessary, and runs a step on it. Blocking. An OSError is left in `_errno`."""
        with self._lock:
            if self._is_over:
                return
            try:
                if not self._has_file:
                    writer.begin(may_replace=False)
                    self._has_file = True
                step(writer)
            except OSError as error:
                self._errno = error.errno or errno.EAGAIN
                with suppress(OSError):
                    writer.close()

    async def _give_up(self) -> None:
        """Ends the lease once no thread uses the file. An error of an abandoned write is still reported."""

        def close(writer: ShardWriter) -> None:
            with self._lock, suppress(OSError):
                writer.close()

        while self._writer is not None:
            with suppress(DriveError):
                await self._files.threads_of(self._drive).run(partial(close, self._writer))
                break
            await trio.sleep(_RETRY_SECONDS)
        self._files.tell(self._end_lease())

    async def _ask(self, request: BeginLease | EndLease) -> FileReply:
        return self._check_reply(await self._files.ask(request))

    def _check_reply(self, reply: FileReply) -> FileReply:
        """Notes the drive's state from a reply, and raises the error that the reply reports, if any."""
        self._node.set_state(self._drive, reply.state)
        if reply.error is not None:
            kind = DriveFullError if reply.is_full else DriveError
            raise kind(reply.error)
        return reply

    def _end_lease(self, durable_bytes: int | None = None) -> EndLease:
        """Forgets the lease, and returns the message that ends it. Without `durable_bytes`, the shard is given up."""
        assert self._lease is not None
        number = self._lease
        self._lease = None
        seconds = 0.0 if self._writer is None else self._writer.sync_seconds
        return EndLease(number, self._drive, durable_bytes, self._has_file, self._errno, seconds)

    def _require_open(self) -> None:
        if self._is_over:
            raise DriveError("the stage was aborted")
