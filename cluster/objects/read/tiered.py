"""Reads the data of a version from its copy on a tier. No byte is returned before its frame is verified (I13)."""

import math
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing, suppress
from functools import partial

import attrs
import trio

from cluster.base.errors import CorruptError, OverloadedError, UnavailableError
from cluster.base.ids import DataId
from cluster.base.path_sizes import SMALL_WORK
from cluster.objects.context import StoreContext
from cluster.objects.model import Reader
from cluster.objects.part_index import PartIndex, index_parts
from cluster.objects.tier_format import Frames, unpack_outlines
from cluster.objects.tier_storage import TIER_BYTES, TIER_OPERATIONS, TierUnavailableError
from cluster.register.records import PartOutline, Tiered, Version

# Looks a version up again. It raises SupersededError if the version no longer exists.
FindCurrent = Callable[[], Awaitable[Version]]
# Is told that a copy is missing or corrupt, and why. It does not raise.
OnLoss = Callable[[Tiered, str], Awaitable[None]]

_STALL_SECONDS = 15.0  # for each frame; less than the read timeouts of clients
_CLIENT_SECONDS = 5.0  # a client that accepts no block for this long loses its stream to the tier


@attrs.frozen
class ColdObject:
    """A version whose data is only on a tier. Implements model.Object."""

    _context: StoreContext
    version: Version
    _read_body: Callable[[], Awaitable[bytes]]
    _find_current: FindCurrent
    _on_loss: OnLoss

    async def parts(self) -> PartIndex[PartOutline]:
        """See Object."""
        body = None if self.version.body is None else await self._read_body()
        return index_parts(unpack_outlines(self.version, body))

    async def open(self, start: int, stop: int) -> Reader:
        """See Object."""
        return await open_copy(
            self._context, self.version, start, stop, self._find_current, self._on_loss
        )


async def open_copy(
    context: StoreContext,
    version: Version,
    start: int,
    stop: int,
    find_current: FindCurrent | None,
    on_loss: OnLoss | None = None,
) -> Reader:
    """Opens a reader for the bytes [start, stop) of a tiered version, and verifies the first block.

    With `find_current`, the reader follows the version if it moves to another tier.

    Raises:
        UnavailableError: The tier cannot be reached, or has too many downloads.
        CorruptError: The copy is missing or corrupt.
    """
    reader = _start_reading(context, version, start, stop, find_current, on_loss)
    try:
        reader.give_back(list(await reader.next() or ()))
    except BaseException:
        reader.close()
        raise
    return reader


async def verify_copy(context: StoreContext, version: Version) -> None:
    """Verifies every frame of a version's copy. Raises the errors of `open_copy`."""
    async with aclosing(await open_copy(context, version, 0, version.size, None)) as reader:
        while await reader.next() is not None:
            pass


async def probe_copy(context: StoreContext, version: Version) -> None:
    """Checks that a version's copy exists and is long enough, by reading its last byte. See `open_copy` for errors."""
    assert version.tiered is not None
    frames = Frames(version.tiered, version.size)
    await _read_byte(
        context, frames.tiered.tier, frames.tiered.copy_id, frames.offset(frames.count) - 1
    )


async def probe_tier(context: StoreContext, tier: str) -> None:
    """Raises UnavailableError unless a tier answers a request for a copy that does not exist."""
    with suppress(CorruptError):
        await _read_byte(context, tier, context.draw_data_id(), 0)


async def _read_byte(context: StoreContext, tier: str, copy_id: DataId, offset: int) -> None:
    """Reads one byte of a copy. Raises CorruptError if it does not exist, and UnavailableError without an answer."""
    with trio.move_on_after(_STALL_SECONDS):
        async with context.tiers.storage.read(tier, copy_id, offset, offset + 1) as pieces:
            if not await anext(pieces, b""):
                raise CorruptError(f"the copy {copy_id.hex()} in the tier {tier} is too short")
            await anext(pieces, None)  # its end frees the connection for reuse
        return
    raise TierUnavailableError(tier, f"no answer within {_STALL_SECONDS:.0f} seconds")


def _start_reading(
    context: StoreContext,
    version: Version,
    start: int,
    stop: int,
    find_current: FindCurrent | None,
    on_loss: OnLoss | None = None,
) -> _CopyReader:
    assert version.tiered is not None
    download = _Download(context, Frames(version.tiered, version.size), start, stop, find_current)
    context.nursery.start_soon(download.run, on_loss)
    return _CopyReader(download)


class _Download:
    """A task that passes the verified blocks of a range into a channel.

    It is a task of its own so that a cancelled read does not end the stream. If the stream breaks after it has made
    progress, a new one continues at the next block.
    """

    def __init__(
        self,
        context: StoreContext,
        frames: Frames,
        start: int,
        stop: int,
        find_current: FindCurrent | None,
    ) -> None:
        self._context = context
        self._frames = frames
        self._find_current = find_current
        self._offset = start
        self._stop = stop
        self._send, self.blocks = trio.open_memory_channel[memoryview](0)
        self.scope = trio.CancelScope()
        self.error: Exception | None = None
        self._is_lost = False

    async def run(self, on_loss: OnLoss | None) -> None:
        """Runs until the range is complete, or has failed. Errors are saved, because no request owns this task."""
        with self.scope, self._send:
            try:
                while self._offset < self._stop:
                    await self._continue()
            except Exception as error:  # noqa: BLE001 - the reader must get every error
                self.error = error
        result = "ok" if self.error is None else "failed"
        TIER_OPERATIONS.add(1, (self._frames.tiered.tier, "read", result))
        if on_loss is not None and self._is_lost:
            await on_loss(self._frames.tiered, str(self.error))

    async def _continue(self) -> None:
        """Reads from the current offset with one stream, which may end before the range does.

        It returns normally if another stream is worth trying, because this one has made progress, or because the
        version has moved to another copy.
        """
        first_offset = self._offset
        try:
            last_block = await self._stream()
        except CorruptError:
            moved = None if self._find_current is None else (await self._find_current()).tiered
            if moved is None or moved.copy_id == self._frames.tiered.copy_id:
                self._is_lost = True
                raise
            self._frames = Frames(moved, self._frames.size)
        except UnavailableError:
            if self._offset == first_offset:
                raise
        else:
            await self._pass_on(last_block)

    async def _stream(self) -> memoryview:
        """Requests the rest of the range from the tier, passes its blocks on, and returns the last one instead.

        The caller passes that block on after the connection is free, so that a slow reader holds no connection. For the
        same reason, a block that the reader does not take within _CLIENT_SECONDS becomes the last one.
        """
        frames = self._frames
        tiers = self._context.tiers
        tiered = frames.tiered
        numbers = frames.covering(self._offset, self._stop)
        span = frames.offset(numbers.start), frames.offset(numbers.stop)
        with trio.move_on_after(_STALL_SECONDS) as waiting:
            await tiers.streams[tiered.tier].acquire()
        if waiting.cancelled_caught:
            raise OverloadedError(f"too many objects are being read from the tier {tiered.tier}")
        try:
            with trio.move_on_after(_STALL_SECONDS) as stall:
                async with tiers.storage.read(tiered.tier, tiered.copy_id, *span) as pieces:
                    stream = _FrameStream(pieces, tiered)
                    for number in numbers:
                        frame = await stream.take(frames.length(number))
                        if number == numbers[-1]:
                            await anext(pieces, None)  # its end frees the connection for reuse
                        stall.deadline = math.inf  # waiting for the reader is no stall of the tier
                        block = await self._verify(number, frame)
                        if number == numbers[-1] or not await self._offer(block):
                            return block
                        stall.deadline = trio.current_time() + _STALL_SECONDS
        finally:
            tiers.streams[tiered.tier].release()
        raise TierUnavailableError(tiered.tier, f"no data for {_STALL_SECONDS:.0f} seconds")

    async def _verify(self, number: int, frame: bytearray) -> memoryview:
        """Returns the requested part of a frame's block. Raises CorruptError."""
        work = partial(self._frames.verify, number, frame)
        block = work() if len(frame) <= SMALL_WORK else await self._context.runtime.offload(work)
        base = self._frames.data_offset(number)
        return block[self._offset - base : self._stop - base]

    async def _offer(self, block: memoryview) -> bool:
        """Passes a block on, and returns False if the reader has not taken it in time."""
        with trio.move_on_after(_CLIENT_SECONDS):
            await self._pass_on(block)
            return True
        return False

    async def _pass_on(self, block: memoryview) -> None:
        size = len(block)
        await self._send.send(block)
        self._offset += size


@attrs.define
class _FrameStream:
    """Cuts the pieces of a response into frames."""

    _pieces: AsyncIterator[bytes]
    _tiered: Tiered
    _rest: memoryview = attrs.field(init=False, factory=lambda: memoryview(b""))

    async def take(self, length: int) -> bytearray:
        """Returns the next `length` bytes. Raises UnavailableError, or CorruptError if the response ends before."""
        frame = bytearray()
        tier = self._tiered.tier
        while len(frame) < length:
            if not self._rest:
                piece = await anext(self._pieces, None)
                if piece is None:
                    name = self._tiered.copy_id.hex()
                    raise CorruptError(f"the copy {name} in the tier {tier} is too short")
                self._rest = memoryview(piece)
            missing = length - len(frame)
            frame += self._rest[:missing]
            self._rest = self._rest[missing:]
        TIER_BYTES.add(length, (tier, "received"))
        return frame


class _CopyReader:
    """A model.Reader over a download. It holds one block, and the download another."""

    def __init__(self, download: _Download) -> None:
        self._download = download
        self._unsent: list[memoryview] = []

    async def next(self) -> Sequence[memoryview] | None:
        """See Reader."""
        if self._unsent:
            given = self._unsent
            self._unsent = []
            return given
        try:
            return [await self._download.blocks.receive()]
        except trio.EndOfChannel:
            if self._download.error is not None:
                raise self._download.error from None
            return None

    def give_back(self, unsent: list[memoryview]) -> None:
        """See Reader."""
        self._unsent = unsent

    async def aclose(self) -> None:
        """See Reader."""
        self.close()

    def close(self) -> None:
        """Ends the download."""
        self._download.scope.cancel()
        self._unsent = []
