"""An ObjectStore over six LocalDrives in a directory, with real threads, and small helpers to call it."""

import contextlib
import hashlib
import os
import random
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from functools import lru_cache
from pathlib import Path

import attrs
import trio
from cryptography.hazmat.primitives.ciphers import Cipher, algorithms, modes

from cluster.base.clock import HybridClock
from cluster.base.ids import ClusterId, NodeId
from cluster.base.supervision import Background, TaskFailed
from cluster.drive_lifecycle.start_plan import format_drives, mark_formed, plan_drives
from cluster.drives.drive import Drive
from cluster.engine.local.drive import LocalDrive, open_local_drive
from cluster.engine.local.file_system.file_ops import FileOps
from cluster.engine.local.format import inspect_directory
from cluster.engine.local.settings import DriveSettings
from cluster.erasure.profile import Profile
from cluster.layout.document import Layout
from cluster.layout.encoding import encode_layout
from cluster.layout.levels import SUPPORTED_LEVEL
from cluster.layout.members import NodeEntry
from cluster.metadata.register_client import RegisterClient
from cluster.objects.model import BodySummary, Bucket, Object, PutRequest
from cluster.objects.settings import ObjectSettings
from cluster.objects.store import ObjectStore
from cluster.objects.write_counts import WriteCounts
from cluster.register.mutations import Precondition
from cluster.topology.changes.positions import next_epoch
from cluster.topology.formation import first_layout

DATA, PARITY = 4, 2
DRIVES = DATA + PARITY


@attrs.define
class ThreadRuntime:
    """A runtime with real threads and clocks, which records its events in a list."""

    rng: random.Random = attrs.field(factory=random.SystemRandom)
    events: list[object] = attrs.field(factory=list)

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def steady_ms(self) -> int:
        return self.wall_ms()

    def offload[T](self, work: Callable[[], T]) -> Awaitable[T]:
        return trio.to_thread.run_sync(work)

    def emit(self, event: object) -> None:
        if isinstance(event, TaskFailed):
            raise event.error  # a bug, which a node survives and a test must not
        self.events.append(event)


@attrs.frozen
class LocalStore:
    """An ObjectStore with its underlying components."""

    store: ObjectStore
    drives: Sequence[LocalDrive]
    paths: Sequence[Path]
    runtime: ThreadRuntime
    registers: RegisterClient
    open_another: Callable[[], ObjectStore]  # as another process has it, over the same drives
    raise_epoch: Callable[[], Awaitable[None]]  # of the layout, which stays the same otherwise

    async def wait_for_commits(self) -> None:
        """Waits until the drives have committed pending changes, such as repair entries."""
        for drive in self.drives:
            await drive._commits.drain()

    @property
    def used(self) -> int:
        """Bytes of the buffer budget that are taken."""
        return self.store.context.buffers.used


PROFILE = Profile(DATA, PARITY)


def make_layout(cluster: ClusterId, drives: Sequence[Drive], profile: Profile = PROFILE) -> Layout:
    node = NodeEntry(NodeId(1), "n1", supported_level=SUPPORTED_LEVEL)
    return first_layout(cluster, {node: [one.drive_id for one in drives]}, profile)


# However busy the machine is, a PUT writes all shards before it returns, and no read is hedged around a damaged one.
PATIENT = ObjectSettings(lag_seconds=60, hedge_share=0, stall_seconds=60)


@contextlib.asynccontextmanager
async def open_store(
    root: Path,
    *,
    settings: ObjectSettings = PATIENT,
    wrap: Callable[[int, Drive], Drive] = lambda _, drive: drive,
    profile: Profile = PROFILE,
) -> AsyncIterator[LocalStore]:
    """Opens a store on one directory below `root` for each shard, and formats new ones.

    `wrap` may put a proxy in front of each drive.
    """
    runtime, writes = ThreadRuntime(), WriteCounts(NodeId(1))
    paths = [root / f"d{index}" for index in range(profile.k + profile.m)]
    plan = plan_drives(
        [inspect_directory(path) for path in paths],
        code=f"{profile.k}+{profile.m}",
        new_id=lambda: os.urandom(16),
    )
    format_drives(plan, FileOps())
    mark_formed(plan, FileOps())
    async with contextlib.AsyncExitStack() as stack:
        drives = [
            await stack.enter_async_context(
                open_local_drive(
                    slot.path,
                    plan.cluster,
                    slot.member,
                    runtime,
                    settings=DriveSettings(
                        min_free_bytes=0,
                        min_free_ratio=0.0,
                        ballast_bytes=0,
                        on_write=writes.add,
                    ),
                )
            )
            for slot in plan.slots
        ]
        seen: list[Drive] = [wrap(index, drive) for index, drive in enumerate(drives)]
        layout = make_layout(plan.cluster, drives, profile)
        for drive in drives:
            await drive.layout.keep(layout.epoch, encode_layout(layout))
        clock = HybridClock(runtime.steady_ms, runtime.rng.getrandbits(64))
        registers = RegisterClient(
            drives_of=lambda _: seen, layout=lambda: layout, clock=clock, runtime=runtime
        )
        async with trio.open_nursery() as nursery:
            nursery.start_soon(registers.run)

            def open_another() -> ObjectStore:
                return ObjectStore(
                    registers=registers, drives_of=lambda _: seen, layout=lambda: layout, clock=clock,
                    runtime=runtime, node_id=NodeId(1), nursery=Background(nursery, runtime.emit), settings=settings,
                    writes=writes,
                )  # fmt: skip

            async def raise_epoch() -> None:
                nonlocal layout
                layout = next_epoch(layout)
                for drive in drives:
                    await drive.layout.keep(layout.epoch, encode_layout(layout))

            local = LocalStore(
                open_another(), drives, paths, runtime, registers, open_another, raise_epoch
            )
            yield local
            with trio.move_on_after(30):
                while local.used:  # noqa: ASYNC110 - abandoned reads tell nobody when they are done
                    await trio.sleep(0.01)
            assert local.used == 0
            nursery.cancel_scope.cancel()


@attrs.define
class Bytes:
    """A source over bytes, handed out in pieces of `step`."""

    data: bytes
    step: int = 1 << 18
    at: int = 0

    @property
    def size_hint(self) -> int | None:
        return len(self.data)

    async def readinto(self, buffer: memoryview) -> int:
        await trio.lowlevel.checkpoint()
        piece = self.data[self.at : self.at + min(self.step, len(buffer))]
        buffer[: len(piece)] = piece
        self.at += len(piece)
        return len(piece)


def put_request(
    data: bytes, *, expect: tuple[Precondition, ...] = (), step: int = 1 << 18
) -> PutRequest:
    """Returns a PUT request whose ETag is the MD5 of its bytes, as in S3."""
    md5 = hashlib.md5(usedforsecurity=False)

    def summarize(size: int) -> BodySummary:
        assert size == len(data)
        return BodySummary(etag=md5.hexdigest(), attributes=b"attributes")

    return PutRequest(source=Bytes(data, step), digests=[md5], summarize=summarize, expect=expect)


async def read_range(found: Object, start: int, stop: int) -> bytes:
    reader = await found.open(start, stop)
    try:
        got = bytearray()
        while (buffers := await reader.next()) is not None:
            for buffer in buffers:
                got += buffer
        return bytes(got)
    finally:
        await reader.aclose()


async def read_all(store: ObjectStore, bucket: Bucket, key: bytes) -> bytes:
    found = await store.get(bucket, key)
    return await read_range(found, 0, found.version.size)


@lru_cache(maxsize=4)
def noise(size: int, seed: int = 1) -> bytes:
    """Returns reproducible random bytes. A cipher generates them much faster than `random` does."""
    key = algorithms.AES(random.Random(seed).randbytes(16))
    return Cipher(key, modes.CTR(bytes(16))).encryptor().update(bytes(size))
