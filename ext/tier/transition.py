"""Moves the data of a version to a tier: uploads a copy, reads it back, and only then changes the record (I25)."""

from collections.abc import AsyncIterable, AsyncIterator, Callable, Iterator, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial

import attrs
import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.errors import (
    ClusterError,
    NotFoundError,
    PreconditionError,
    SupersededError,
    UnavailableError,
)
from cluster.objects.context import StoreContext
from cluster.objects.model import NULL_VERSION, Bucket, Cause, Object, Source
from cluster.objects.read.get import find_object
from cluster.objects.read.source import object_source
from cluster.objects.read.tiered import verify_copy
from cluster.objects.spill.registers import change_version
from cluster.objects.tier_format import MAC_KEY_BYTES, Frames, pack_outlines
from cluster.objects.tier_storage import TIER_BYTES, TIER_OPERATIONS, TierUnavailableError
from cluster.register.mutations import AttributesAre
from cluster.register.records import BodyId, PartOutline, Tiered, Version
from cluster.register.tiering import LocalData, SetTiered, TaskKind, TierTask
from ext.tier.tasks import remove_task

# Returns the attributes that a version has after its transition, or None if it should stay where it is after all.
Relabel = Callable[[Version], bytes | None]

_MAX_TRIES = 8  # retries are needed if the attributes change during the upload
_MAX_TRANSFER_SECONDS = 30 * 86_400


@attrs.frozen(kw_only=True)
class TransferSettings:
    """How copies are made. The time limit also says how long the remains of an interrupted upload stay on the tier.

    Attributes:
        block: The bytes of data in a frame.
        seconds: The time limit for uploading a small copy and reading it back.
        slowest_rate: The limit grows by a second for this many bytes, up to 30 days.
    """

    block: int = 256 * 1024
    seconds: float = 3600.0
    slowest_rate: int = 64 * 1024


def can_transition(version: Version) -> bool:
    """Returns whether a version has shards or a copy, and no restore. Inline objects are too small to move."""
    if version.tiered is not None:
        return version.is_cold and not version.tiered.restore_days
    is_inline = version.body is not None and version.body.count == 0
    return version.external is None and version.size > 0 and not is_inline


async def transition_version(
    context: StoreContext,
    bucket: Bucket,
    key: bytes,
    version: Version,
    tier: str,
    relabel: Relabel,
    settings: TransferSettings,
    cause: Cause,
) -> bool:
    """Moves the data of a listed version to a tier. Returns False if the version has changed, and stays.

    Concurrent calls for one version are safe, and at most one succeeds. Whatever a call that fails has stored on the
    tier is deleted when its time limit has passed. Raises ClusterError.
    """
    transition = _Transition(context, bucket, key, version, relabel, cause)
    try:
        is_moved = await transition.run(tier, settings)
    except NotFoundError, SupersededError:
        return False
    except ClusterError:
        TIER_OPERATIONS.add(1, (tier, "transition", "failed"))
        raise
    TIER_OPERATIONS.add(is_moved, (tier, "transition", "ok"))
    return is_moved


@attrs.frozen
class _Transition:
    _context: StoreContext
    _bucket: Bucket
    _key: bytes
    _listed: Version
    _relabel: Relabel
    _cause: Cause

    async def run(self, tier: str, settings: TransferSettings) -> bool:
        context = self._context
        version = self._listed
        stored = await self._find()
        if not can_transition(version) or self._relabel(stored.version) is None:
            return False
        parts = tuple(await stored.parts())
        registers = context.registers
        seconds = settings.seconds + version.size / settings.slowest_rate
        seconds = min(seconds, _MAX_TRANSFER_SECONDS)
        until_ms = context.clock.tick().hlc + int(seconds * 1000) + registers.op_ttl_ms
        mac_key = context.runtime.rng.randbytes(MAC_KEY_BYTES)
        tiered = Tiered(tier, context.draw_data_id(), mac_key, settings.block, BALLOT_ZERO)
        ref = context.key_ref(self._bucket, self._key)
        task = TierTask(
            TaskKind.UPLOAD,
            tier,
            tiered.copy_id,
            ref.row,
            reserved=0,
            version_id=version.version_id,
            until_ms=until_ms,
        )
        task_ref = await registers.add_tier_task(task, until_ms)
        try:
            await self._upload(stored, tiered, seconds)
        except ClusterError:
            await self._renew_if_late(task)
            raise
        await self._renew_if_late(task)
        if not await self._commit(tiered, parts, until_ms):
            return False
        with suppress(ClusterError):  # its worker finds that the copy is needed
            await remove_task(registers, task_ref)
        return True

    async def _upload(self, stored: Object, tiered: Tiered, seconds: float) -> None:
        context = self._context
        tier = tiered.tier
        with trio.move_on_after(seconds):
            content = _Content(context, stored, tiered)
            await context.tiers.storage.write(tier, tiered.copy_id, content)
            await verify_copy(context, replace(self._listed, tiered=tiered))
            return
        raise TierUnavailableError(tier, f"a transfer took more than {seconds:.0f} seconds")

    async def _renew_if_late(self, task: TierTask) -> None:
        """Stores the task again if it may have run before the upload ended, as it does while a node is suspended."""
        now_ms = self._context.clock.tick().hlc
        if now_ms > task.until_ms:
            await self._context.registers.add_tier_task(task, now_ms)

    async def _find(self) -> Object:
        """Looks the version up. Raises NotFoundError, or SupersededError if its data is no longer where it was."""
        context = self._context
        listed = self._listed
        version_id = listed.version_id or NULL_VERSION
        stored = await context.buckets.retry_after_fence(
            self._bucket, lambda bucket: find_object(context, bucket, self._key, version_id)
        )
        version = stored.version
        if version.version_ballot != listed.version_ballot or version.tiered != listed.tiered:
            raise SupersededError("the version was replaced or moved")
        return stored

    async def _commit(self, tiered: Tiered, parts: Sequence[PartOutline], until_ms: int) -> bool:
        context = self._context
        outlines, body, bodies = pack_outlines(self._listed, parts, BodyId(tiered.copy_id))

        async def commit(version: Version, attributes: bytes, bucket: Bucket) -> bool:
            mutation = SetTiered(
                version_ballot=version.version_ballot,
                since=None if version.tiered is None else version.tiered.changed,
                until_ms=until_ms,
                tiered=replace(tiered, parts=outlines),
                local=LocalData(body),
                attributes=attributes,
            )
            same = AttributesAre(
                version_ballot=version.version_ballot, attributes=version.attributes
            )
            ref = context.key_ref(bucket, self._key)
            announce = context.announce(bucket, self._key, self._cause)
            done = await change_version(
                context.registers,
                ref,
                version.version_id,
                mutation,
                (same,),
                announce,
                bodies=bodies,
            )
            return done.wrote

        for _ in range(_MAX_TRIES):
            version = (await self._find()).version
            attributes = self._relabel(version)
            if attributes is None:
                return False
            with suppress(PreconditionError):
                attempt = partial(commit, version, attributes)
                return await context.buckets.retry_after_fence(self._bucket, attempt)
        raise UnavailableError("the object changes faster than it can be moved to a tier")


class _Content:
    """The frames of a new copy. Implements CopyContent."""

    def __init__(self, context: StoreContext, stored: Object, tiered: Tiered) -> None:
        self._context = context
        self._stored = stored
        frames = Frames(tiered, stored.version.size)
        self._frames = frames
        self.size = frames.offset(frames.count)
        self.alignment = frames.length(0)

    @asynccontextmanager
    async def open(self, start: int, stop: int) -> AsyncIterator[AsyncIterable[bytes]]:
        """See CopyContent."""
        frames = self._frames
        numbers = range(start // self.alignment, -(-stop // self.alignment))
        span = frames.data_offset(numbers.start), frames.data_offset(numbers.stop)
        async with aclosing(await object_source(self._stored, *span)) as source:
            yield _FrameSource(self._context, frames, source, iter(numbers))


@attrs.frozen
class _FrameSource:
    """An iterator over the frames with the given numbers."""

    _context: StoreContext
    _frames: Frames
    _source: Source
    _numbers: Iterator[int]

    def __aiter__(self) -> _FrameSource:
        return self

    async def __anext__(self) -> bytes:
        frames = self._frames
        number = next(self._numbers, None)
        if number is None:
            raise StopAsyncIteration
        block = bytearray(frames.data_offset(number + 1) - frames.data_offset(number))
        unfilled = memoryview(block)
        while unfilled:
            count = await self._source.readinto(unfilled)
            assert count, "a reader returns its whole range, or raises an error"
            unfilled = unfilled[count:]
        frame = await self._context.runtime.offload(partial(frames.encode, number, block))
        TIER_BYTES.add(len(frame), (frames.tiered.tier, "sent"))
        return frame
