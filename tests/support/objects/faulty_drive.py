"""A proxy for a real drive that fails, fills up, hangs or delays on request."""

from collections.abc import Awaitable, Callable, Sequence
from typing import Literal

import attrs
import trio

from cluster.base.ids import DataId, DriveId
from cluster.drives.drive import (
    Blob,
    Drive,
    DriveError,
    DriveFullError,
    DriveState,
    DriveStatus,
    LocalShard,
    Stage,
)
from cluster.drives.inflow import Inflow
from cluster.erasure.shard_format import ShardHeader
from cluster.register.messages import Accept, Failed, Fence, Reply, Request
from cluster.register.remote_bodies import ReferenceCheck

Mode = Literal[
    "fine",
    "faulty",  # every operation fails, and the state shows it
    "gone",  # every operation fails, but the state does not show it yet
    "full",  # the state shows that the drive is full
    "filling",  # only a write shows that the drive is full
    "hung",  # no request is answered
    "broken-reads",
    "hung-reads",
    "hung-read",  # only the next read hangs
    "broken-stages",
    "hung-stages",
    "broken-accepts",
    "broken-fences",
]


@attrs.define(eq=False)
class FaultyDrive:
    """A drive with the faults of a Mode. Setting `hold` releases the operations that hang."""

    inner: Drive
    mode: Mode = "fine"
    unanswered: int = 0  # accepts; a writer does not wait for all drives
    before_next_read: Callable[[], Awaitable[object]] | None = None

    @property
    def drive_id(self) -> DriveId:
        return self.inner.drive_id

    @property
    def inflow(self) -> Inflow | None:
        return self.inner.inflow

    @property
    def cost(self) -> float:
        return self.inner.cost

    @property
    def state(self) -> DriveState:
        match self.mode:
            case "faulty":
                return DriveState.FAULTY
            case "full":
                return DriveState.READONLY
            case _:
                return self.inner.state

    def submit(self, request: Request, reply: Callable[[Reply], None]) -> None:
        if (
            self.mode in ("faulty", "gone")
            or (self.mode == "broken-accepts" and isinstance(request, Accept))
            or (self.mode == "broken-fences" and isinstance(request, Fence))
        ):
            reply(Failed("faulty"))
        elif self.mode != "hung" and isinstance(request, Accept):
            self._accept(request, reply)
        elif self.mode != "hung":
            self.inner.submit(request, reply)

    def _accept(self, request: Accept, reply: Callable[[Reply], None]) -> None:
        def count(answer: Reply) -> None:
            self.unanswered -= 1
            reply(answer)

        self.unanswered += 1
        self.inner.submit(request, count)

    def open_stage(self, header: ShardHeader, size_hint: int, **options: bool) -> Stage:
        if self.mode == "faulty":
            raise DriveError("faulty")
        if self.mode == "full":
            raise DriveFullError("full")
        return _FaultyStage(self, self.inner.open_stage(header, size_hint, **options))

    async def reading(self) -> None:
        if interlude := self.before_next_read:
            self.before_next_read = None
            await interlude()
        if self.mode in ("faulty", "gone", "broken-reads"):
            raise DriveError("faulty")
        if self.mode in ("hung", "hung-reads", "hung-read"):
            self.mode = "fine" if self.mode == "hung-read" else self.mode
            await trio.sleep_forever()

    async def writing(self) -> None:
        if self.mode in ("faulty", "gone", "broken-stages"):
            raise DriveError("faulty")
        if self.mode == "filling":
            raise DriveFullError("full")
        if self.mode in ("hung", "hung-stages"):
            await trio.sleep_forever()

    async def read_blocks(
        self,
        header: ShardHeader,
        first: int,
        lengths: Sequence[int],
        into: Sequence[memoryview] | None = None,
    ) -> Sequence[memoryview]:
        await self.reading()
        return await self.inner.read_blocks(header, first, lengths, into)

    async def read_digests(self, header: ShardHeader, stripes: int) -> bytes:
        await self.reading()
        return await self.inner.read_digests(header, stripes)

    def find_local(self, header: ShardHeader) -> LocalShard | None:
        return self.inner.find_local(header) if self.mode == "fine" else None

    async def stat_shard(self, data_id: DataId, position: int) -> int | None:
        await self.reading()
        return await self.inner.stat_shard(data_id, position)

    async def check_references(self, checks: Sequence[ReferenceCheck]) -> None:
        await self.writing()
        await self.inner.check_references(checks)

    def report_bad_shard(self, header: ShardHeader, reason: str) -> None:
        self.inner.report_bad_shard(header, reason)

    async def status(self) -> DriveStatus:
        return await self.inner.status()


@attrs.define(eq=False)
class _FaultyStage:
    drive: FaultyDrive
    inner: Stage

    async def write(self, blocks: Sequence[bytes | bytearray | memoryview]) -> None:
        await self.drive.writing()
        await self.inner.write(blocks)

    async def close(self, digests: bytes, last: Sequence[Blob] = ()) -> None:
        await self.drive.writing()
        await self.inner.close(digests, last)

    def abort(self) -> None:
        self.inner.abort()
