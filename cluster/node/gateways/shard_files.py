"""Lets a gateway read and write the shard files of its node, so that their bytes bypass the storage process (ADR 24).

Reads need no coordination, because shard files are immutable and every block is verified. A write needs a lease from
the storage process. Each drive has its own threads here too, so a hung disk stalls no other.
"""

import os
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from itertools import count
from pathlib import Path

import attrs
import trio

from cluster.base.ids import ClusterId, DataId, DriveId
from cluster.base.supervision import Background
from cluster.drives.drive import DriveError, LocalShard
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.file_system.file_threads import FileThreads
from cluster.engine.local.shards.files import read_blocks
from cluster.engine.local.shards.local_shard import LocalShardFile
from cluster.engine.local.shards.page_cache import CachedFileOps
from cluster.engine.rows.small_shards import row_shard_limit
from cluster.erasure.shard_format import ShardHeader
from cluster.node.gateways.messages import DriveActivity, FileReply, FileRequest, FileRequests
from cluster.transport.base import TransportError

_VERDICT_SECONDS = 5.0  # the time for the storage process to take a hung drive out of service
_NO_ANSWER = "the storage process of this node does not answer"

AskStorage = Callable[[FileRequests], Awaitable[Sequence[FileReply]]]  # raises TransportError


@attrs.define
class _Batch:
    """The requests that share one message to the storage process. `replies` stays empty if it is not answered."""

    requests: list[FileRequest] = attrs.field(factory=list)
    replies: Sequence[FileReply] = ()
    done: trio.Event = attrs.field(factory=trio.Event)


@attrs.define
class _DriveWork:
    """The threads of one drive in a gateway, and its activity that the storage process has yet to learn of."""

    threads: FileThreads = attrs.field(factory=FileThreads)
    reads: int = 0  # since the last report
    bodies: set[DataId] = attrs.field(factory=set)  # of those reads
    was_busy: bool = False  # in the last report


class ShardFiles:
    """A gateway's access to the directories of its node's drives."""

    def __init__(
        self,
        cluster: ClusterId,
        ask: AskStorage,
        background: Background,
        ops: FileOps,
        hung_seconds: float,
    ) -> None:
        """`cluster` is the id in the headers of the files. See DriveSettings for `hung_seconds`."""
        self.cluster = cluster
        self.background = background
        self.ops = ops
        self.paths: Mapping[DriveId, bytes] = {}  # of the drives that are in service
        self.row_bytes = row_shard_limit(None)  # up to which new shards go into the index
        self.lease_numbers = count()
        self._ask = ask
        self._hung_seconds = hung_seconds
        self._cached: dict[tuple[DriveId, bytes], tuple[Path, CachedFileOps]] = {}
        self._work: dict[DriveId, _DriveWork] = {}
        self._batch = _Batch()
        self._is_sending = False

    # -- reading

    def find(self, drive: DriveId, header: ShardHeader) -> LocalShard | None:
        """Returns direct access to a shard's file, or None if the drive is out of service. It counts as a read."""
        path = self.paths.get(drive)
        if path is None:
            return None
        if (drive, path) not in self._cached:
            self._cached[drive, path] = Path(os.fsdecode(path)), CachedFileOps()
        root, cached = self._cached[drive, path]
        work = self._work_of(drive)
        work.reads += 1
        work.bodies.add(header.data_id)
        return LocalShardFile(root, self.cluster, header, self.ops, cached, work.threads.running)

    async def read(
        self,
        drive: DriveId,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None,
    ) -> Sequence[memoryview] | None:
        """Like Drive.read_blocks, but returns None if the storage process must read the file, and judge its fault."""
        path = self.paths.get(drive)
        if path is None:
            return None

        def work() -> Sequence[memoryview] | None:
            with suppress(DriveError, OSError):
                return read_blocks(Path(os.fsdecode(path)), header, first, lengths, self.ops, into)
            return None

        activity = self._work_of(drive)
        activity.reads += 1
        activity.bodies.add(header.data_id)
        return await activity.threads.run(work)

    # -- threads

    def threads_of(self, drive: DriveId) -> FileThreads:
        """Returns the threads of a drive. If one of them hangs, `report_activity` makes their callers fail."""
        return self._work_of(drive).threads

    def report_activity(self) -> None:
        """Tells the storage process what its throttles and its search for hung calls need. Call it periodically."""
        for drive, work in self._work.items():
            oldest_call_seconds, _ = work.threads.running.oldest(trio.current_time())
            if work.reads or oldest_call_seconds or work.was_busy:
                self.tell(DriveActivity(drive, work.reads, oldest_call_seconds, tuple(work.bodies)))
                work.bodies.clear()
                work.reads = 0
                work.was_busy = oldest_call_seconds > 0
            if oldest_call_seconds > self._hung_seconds + _VERDICT_SECONDS:
                work.threads.interrupt("a read, write or sync of a file hangs")

    def inject_delays(self, delays: Mapping[DriveId, float]) -> None:
        """Delays the calls on each drive by so many seconds, as the storage process does for `storectl chaos`."""
        for drive, seconds in delays.items():
            injector = self._work_of(drive).threads.running.injector
            if injector.seconds != seconds:
                injector.set(seconds)

    def _work_of(self, drive: DriveId) -> _DriveWork:
        work = self._work.get(drive)
        if work is None:
            work = self._work[drive] = _DriveWork()
            work.threads.running.drive = drive.hex()[:8]
        return work

    # -- the storage process

    def tell(self, request: FileRequest) -> None:
        """Queues a request. Requests arrive in order, and those that wait for an earlier message share the next."""
        self._batch.requests.append(request)
        if not self._is_sending:
            self._is_sending = True
            self.background.start_soon(self._send)

    async def ask(self, request: FileRequest) -> FileReply:
        """Sends a request even if this is cancelled, and returns its reply. Raises DriveError if there is none."""
        batch = self._batch
        index = len(batch.requests)
        self.tell(request)
        await batch.done.wait()
        if not batch.replies:
            raise DriveError(_NO_ANSWER)
        return batch.replies[index]

    async def ask_alone(self, request: FileRequest) -> FileReply:
        """Like `ask`, for a request that takes long. It holds up no other, and may be overtaken."""
        with suppress(TransportError):
            return (await self._ask(FileRequests([request])))[0]
        raise DriveError(_NO_ANSWER)

    async def _send(self) -> None:
        """Sends one batch after the other, until no request is waiting."""
        try:
            while self._batch.requests:
                batch = self._batch
                self._batch = _Batch()
                with suppress(TransportError):
                    batch.replies = await self._ask(FileRequests(batch.requests))
                batch.done.set()
        finally:
            self._is_sending = False
