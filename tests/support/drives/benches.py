"""A bench opens, crashes and breaks a drive, in the same way for every kind of drive."""

import contextlib
import random
import shutil
import tempfile
from collections.abc import AsyncIterator, Mapping
from functools import partial
from pathlib import Path

import apsw
import attrs
import trio

from cluster.base.clock import BALLOT_ZERO, Ballot
from cluster.base.ids import BucketId, DataId, DriveId, OpId, RowKey, UploadId
from cluster.base.runtime import Runtime
from cluster.drive_lifecycle.start_plan import format_drives, mark_formed, plan_drives
from cluster.drives.drive import Drive, DriveState
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.drives.throttle import BackgroundSwitch
from cluster.engine.index.sqlite import CHECKSUM_VFS, INDEX_FILE
from cluster.engine.local.drive import LocalDrive, open_local_drive
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.index_damage.copied_index import record_origin
from cluster.engine.local.settings import DriveSettings
from cluster.engine.local.shards.files import shard_path
from cluster.erasure.shard_format import SHARD_HEADER_BYTES, ShardHeader
from cluster.healing.scrubber.scan import Scrubber
from cluster.register.age_rule import Limits
from cluster.register.keys import object_row
from cluster.register.messages import (
    Accept,
    Learn,
    Prepare,
    Query,
    Reply,
    Request,
)
from cluster.register.records import Applied, BodyId, BodyRef, KeyState, Part, Upload, Version
from tests.support.drives.memory.drive import MemoryDrive
from tests.support.objects.local_store import ThreadRuntime

BUCKET = BucketId(bytes(range(16)))
ROW = object_row(BUCKET, b"key")
GRACE_MS = 1
BLOCK = 64 * 1024


class Tools(FileOps):
    """File functions, one of which fails on request. Reads fail only in shard files."""

    failing = ""
    error = OSError(5, "input/output error")

    def append(self, fd, offset, buffers):
        if self.failing == "append":
            raise self.error
        return super().append(fd, offset, buffers)

    def sync_file(self, fd):
        if self.failing == "sync":
            raise self.error
        super().sync_file(fd)

    def read(self, fd, buffers, offset):
        if self.failing == "every read":
            raise self.error
        if self.failing == "read" and "shards" in Path(f"/proc/self/fd/{fd}").readlink().parts:
            raise self.error
        return super().read(fd, buffers, offset)


def expect_hang(drive: LocalDrive) -> None:
    """Shortens the time after which a call counts as hung, until the drive is opened again.

    Call it when no further call has to succeed, because a healthy one may take as long on a busy machine.
    """
    drive.periodic._settings = attrs.evolve(drive.periodic._settings, hung_seconds=0.3)


class LocalBench:
    """A LocalDrive. A crash opens a copy of what was on disk at that moment."""

    def __init__(self, directory: Path, *, cache_bytes: int = 24 << 20) -> None:
        self.directory, self.cache_bytes = directory, cache_bytes
        self.root = directory / "0"
        self.runtime = ThreadRuntime()
        self.started_ms = self.runtime.wall_ms()
        self.tools = Tools()
        self.settings = DriveSettings(
            cache_bytes=cache_bytes, read_grace_ms=GRACE_MS, free_seconds=0.05,
            min_free_bytes=0, min_free_ratio=0.0, ballast_bytes=0,
            limits=Limits(ceiling_lease_ms=1000),
            scrubber=partial(Scrubber, period_seconds=7 * 86400),
            background=BackgroundSwitch(),  # the scrubber stays off unless a test configures it
        )  # fmt: skip
        self.plan = plan_drives(
            [inspect_directory(self.root)],
            code=None,
            new_id=lambda: random.randbytes(16),
        )
        format_drives(self.plan, FileOps())
        mark_formed(self.plan, FileOps())

    def fresh(self) -> LocalBench:
        """Returns a new bench of the same kind."""
        directory = Path(tempfile.mkdtemp(dir=self.directory))
        return type(self)(directory, cache_bytes=self.cache_bytes)

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[LocalDrive]:
        member = self.plan.slots[0].member
        async with open_local_drive(
            self.root, self.plan.cluster, member, self.runtime, settings=self.settings, files=self.tools
        ) as drive:  # fmt: skip
            self.drive = drive
            yield drive

    def crash(self) -> None:
        """Simulates a crash, so that the next `open` sees the files as they are now."""
        copy = self.root.with_name(str(int(self.root.name) + 1))
        # The second name of the log would become a file of its own, which is outdated when the log is written again.
        shutil.copytree(self.root, copy, ignore=shutil.ignore_patterns("*-log"))
        self.root = copy

    def fail_commits(self) -> None:
        def broken(_: object) -> None:
            raise apsw.IOError("disk I/O error")

        self.drive.directory.writer.apply = broken  # type: ignore[method-assign]

    def wear_out(self) -> None:
        self.drive.health.take_out(DriveState.FAULTY, "worn out")

    def fill(self) -> None:
        self.tools.failing, self.tools.error = "append", OSError(28, "no space left on device")

    def rot_shard(self, header: ShardHeader) -> None:
        """Flips a bit in the first block of a shard."""
        path = shard_path(self.root, header.data_id, header.position)
        with path.open("r+b") as file:
            file.seek(SHARD_HEADER_BYTES + 7)
            byte = file.read(1)
            file.seek(SHARD_HEADER_BYTES + 7)
            file.write(bytes([byte[0] ^ 1]))

    def lose_shard(self, header: ShardHeader) -> None:
        shard_path(self.root, header.data_id, header.position).unlink()

    def rot_row(self, row: RowKey) -> None:
        """Corrupts a row, but keeps its page's checksum valid. The drive must be closed."""
        (self.root / f"{INDEX_FILE}-log").unlink(
            missing_ok=True
        )  # it would undo what another program does
        db = apsw.Connection(str(self.root / INDEX_FILE), vfs=CHECKSUM_VFS)
        db.execute("UPDATE head SET crc=crc+1 WHERE row=?", (row,))
        assert db.changes() == 1
        db.close()
        record_origin(self.root, self.root)  # or the copy that `crash` has made would seem torn


class MemoryBench:
    """A MemoryDrive."""

    def __init__(self, *, cache_bytes: int = 24 << 20, runtime: Runtime | None = None) -> None:
        self.cache_bytes = cache_bytes
        self.runtime = runtime if runtime is not None else ThreadRuntime(rng=random.Random(1))
        self.started_ms = self.runtime.wall_ms()
        self.drive: MemoryDrive | None = None

    def fresh(self) -> MemoryBench:
        """Returns a new bench of the same kind."""
        return MemoryBench(cache_bytes=self.cache_bytes)

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[MemoryDrive]:
        async with trio.open_nursery() as nursery:
            fresh = MemoryDrive(
                DriveId(bytes(16)), self.runtime, nursery, grace_ms=GRACE_MS,
                limits=Limits(ceiling_lease_ms=1000), cache_bytes=self.cache_bytes,
            )  # fmt: skip
            if self.drive is not None:
                fresh.disk = self.drive.disk
                fresh.crash()
            self.drive = fresh
            yield fresh
            nursery.cancel_scope.cancel()

    def crash(self) -> None:
        assert self.drive is not None
        self.drive.crash()

    def fail_commits(self) -> None:
        assert self.drive is not None
        self.drive.faults.fsync_fails = True

    def wear_out(self) -> None:
        assert self.drive is not None
        self.drive.fail("worn out")

    def fill(self) -> None:
        assert self.drive is not None
        self.drive.faults.full = True

    def rot_shard(self, header: ShardHeader) -> None:
        assert self.drive is not None
        assert self.drive.disk.rot(self.runtime.rng)

    def lose_shard(self, header: ShardHeader) -> None:
        assert self.drive is not None
        del self.drive.disk.shards[header.data_id, header.position]

    def rot_row(self, row: RowKey) -> None:
        assert self.drive is not None
        assert row in self.drive.disk.index.rows
        self.drive.disk.index.corrupt.add(row)


class ReplacementBench(MemoryBench):
    """A drive that has taken over the position of another one, which is empty."""

    def fresh(self) -> ReplacementBench:
        """Returns a new bench of the same kind."""
        return ReplacementBench()

    @contextlib.asynccontextmanager
    async def open(self) -> AsyncIterator[ReplacementDrive]:
        async with MemoryBench().open() as former, super().open() as drive:
            both = ReplacementDrive(drive, former)
            both.collect = drive.collect  # type: ignore[attr-defined]
            yield both


Bench = LocalBench | MemoryBench


# -- sending requests


@attrs.define
class Answers:
    """Collects replies as they arrive."""

    replies: list[Reply] = attrs.field(factory=list)
    _more: trio.Event = attrs.field(factory=trio.Event)

    def __call__(self, reply: Reply) -> None:
        self.replies.append(reply)
        self._more.set()
        self._more = trio.Event()

    async def first(self) -> Reply:
        with trio.fail_after(60):
            while not self.replies:
                await self._more.wait()
        return self.replies[0]


async def ask(drive: Drive, request: Request) -> Reply:
    answers = Answers()
    drive.submit(request, answers)
    return await answers.first()


async def expect[R: object](drive: Drive, request: Request, kind: type[R]) -> R:
    reply = await ask(drive, request)
    assert isinstance(reply, kind), reply
    return reply


# -- building requests


def at(bench: Bench, step: int, proposer: int = 1) -> Ballot:
    """Returns a ballot near the wall clock. Steps are minutes, so that each is above the previous ceiling."""
    return Ballot(bench.started_ms + step * 60_000, 0, proposer)


def prepare(ballot: Ballot, row: RowKey = ROW, *, epoch: int = 1, bucket_epoch: int = 1) -> Prepare:
    return Prepare(row=row, ballot=ballot, epoch=epoch, bucket_epoch=bucket_epoch)


def query(row: RowKey = ROW, *, bodies: bool = False, bucket_epoch: int = 1) -> Query:
    return Query(row=row, epoch=1, bucket_epoch=bucket_epoch, bodies=bodies)


def learn(ballot: Ballot, row: RowKey = ROW) -> Learn:
    return Learn(row=row, ballot=ballot)


def accept(
    ballot: Ballot,
    state: KeyState,
    row: RowKey = ROW,
    *,
    bodies: Mapping[BodyId, bytes] | None = None,
    base: Ballot = BALLOT_ZERO,
) -> Accept:
    return Accept(
        row=row, ballot=ballot, epoch=1, bucket_epoch=1, base=base, state=state, bodies=bodies or {}
    )


def version(
    ballot: Ballot, *, body: BodyRef | None = None, parts: tuple[Part, ...] = ()
) -> Version:
    return Version(
        version_id=None, delete_marker=False, version_ballot=ballot, op_hlc=ballot.hlc, size=4, etag="etag",
        attributes=b"", mtime_ms=1, body=body, parts=parts,
    )  # fmt: skip


def live(ballot: Ballot) -> KeyState:
    return KeyState(versions=(version(ballot),))


def inline(ballot: Ballot, body: BodyId, data: bytes) -> KeyState:
    return KeyState(
        versions=(version(ballot, body=BodyRef(id=body, size=len(data), digest=bytes(16))),)
    )


def tombstone(ballot: Ballot, removed: tuple[DataId, ...] = ()) -> KeyState:
    return KeyState(ring=(Applied(op_id=OpId(bytes(16)), ballot=ballot, removed=removed),))


def uploading(ballot: Ballot, upload: UploadId) -> KeyState:
    return KeyState(uploads=(Upload(upload_id=upload, created=ballot, attributes=b"", mtime_ms=1),))


def stored(ballot: Ballot, header: ShardHeader, *, staged: int = 1) -> KeyState:
    part = Part(
        number=1, size=4, etag="etag", attributes=b"", data_id=header.data_id, intro=ballot,
        codec=header.codec, reserved=0, k=header.k, m=header.m, block=BLOCK, staged=staged, digest_root=bytes(16),
    )  # fmt: skip
    return KeyState(versions=(version(ballot, parts=(part,)),))


def header(number: int = 1, ballot: Ballot | None = None) -> ShardHeader:
    """Returns the header of a shard of ROW, whose data id dates from `ballot` or from long ago."""
    hlc = ballot.hlc if ballot is not None else 0
    data_id = DataId(hlc.to_bytes(6, "big") + number.to_bytes(10, "big"))
    return ShardHeader(
        data_id=data_id, owner=ROW, position=0, k=1, m=0, block=BLOCK, codec="isa_l_rs_cauchy/8"
    )


async def stage(drive: Drive, shard: ShardHeader, blocks: list[bytes]) -> bytes:
    """Writes a shard block by block, and returns its digests."""
    digests = random.Random(1).randbytes(16 * len(blocks))
    writing = drive.open_stage(shard, sum(map(len, blocks)))
    for block in blocks:
        await writing.write([block])
    await writing.close(digests)
    return digests
