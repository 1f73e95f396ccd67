"""Reads what is left of a damaged body block by block, whereas an ordinary read drops a shard at its first bad block.

A block counts as lost only if its drive answers that it is missing or corrupt, or the operator has written that drive
off. Any other drive that does not answer is assumed to have its blocks. A stripe counts as lost only after every choice
of its blocks has been tried (I35).
"""

from collections.abc import Awaitable, Callable, Collection, Iterator
from contextlib import suppress
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.errors import CorruptError, UnavailableError
from cluster.base.ids import DriveId, RowKey
from cluster.drives.drive import (
    ANSWERING,
    SERVING_FILES,
    Drive,
    DriveError,
    ShardCorruptError,
    ShardMissingError,
)
from cluster.drives.replacement_drive import ReplacementDrive
from cluster.erasure.geometry import Geometry
from cluster.erasure.shard_format import DIGEST_BYTES, LostBlock, ShardHeader, digest_root
from cluster.layout.document import Layout
from cluster.objects.context import StoreContext
from cluster.objects.read.piece import Piece, Plain
from cluster.objects.read.shard_search import find_deviating, list_choices, search_in_threads
from cluster.register.records import Part
from cluster.topology.stopping import drives_on


def find_written_off(layout: Layout, dropped: Collection[DriveId]) -> set[DriveId]:
    """Returns the drives whose shards are not awaited if they do not answer. Pure.

    An operator has replaced them (`dropped`), abandoned them in a forced recovery, revoked their node, or retired them,
    after which they were rebuilt from parity. A drive that is being emptied by handovers is not among them.
    """
    draining = {entry.node for entry in layout.nodes if entry.state == "draining"}
    retired = {
        entry.drive
        for entry in layout.drives
        if entry.state == "retiring" or entry.node in draining
    }
    positions = [
        position for partition in layout.representatives for position in partition.positions
    ]
    for position in positions:
        retired.discard(position.drive)
        if position.was_handed_over and position.previous is not None:
            retired.discard(position.previous.drive)
    return {*dropped, *layout.given_up, *drives_on(layout, layout.revoked), *retired}


class DamagedBody:
    """One examination of the shards of `part`, on the present and the previous drives of their positions."""

    def __init__(
        self,
        context: StoreContext,
        owner: RowKey,
        part: Part,
        written_off: Collection[DriveId] = (),
    ) -> None:
        self._context = context
        self._owner = owner
        self._part = part
        self._shape = Geometry(
            size=part.size, k=part.k, block=part.block, chunk=context.layout().chunk
        )
        self._sources = [
            (drive.current, drive.previous) if isinstance(drive, ReplacementDrive) else (drive,)
            for drive in context.drives_for(owner)[: part.k + part.m]
        ]
        self._written_off = written_off
        self._silent: set[DriveId] = set()
        self._doubted: set[DriveId] = set()  # out of service, so their errors prove nothing
        self._has_guessed = False  # between blocks that disagree, for lack of their stripe's digest

    async def is_lost(self) -> bool:
        """Returns whether some stripe cannot be decoded. It reads all shards up to that stripe.

        Raises UnavailableError if the answer depends on a drive that does not respond, or on digests that are lost.
        """
        try:
            digests = await self.find_digests()
            for piece in self._chunks():
                await self.decode(piece, digests)
        except CorruptError:
            self._require_answers()
            if self._has_guessed:
                raise UnavailableError(
                    "the loss cannot be proved, because some shards disagree, and none has the checksums that "
                    "would tell which is right"
                ) from None
            return True
        return False

    async def find_digests(self) -> bytes:
        """Returns the verified stripe digests, computed from the data if no shard has them. Raises CorruptError."""
        digests = await self._read_digests()
        if digests is None:
            digests = b"".join([(await self.decode(piece, None))[1] for piece in self._chunks()])
            if digest_root(digests) != self._part.digest_root:
                raise CorruptError("the shards do not match the checksum of the object")
        return digests

    async def decode(self, piece: Piece, digests: bytes | None) -> tuple[Plain, bytes]:
        """Returns the plaintext of a chunk and its digests, verified if `digests` are given. Raises CorruptError.

        Each stripe is decoded from its own choice of k blocks.
        """
        runtime = self._context.runtime
        intact = [
            await self._read_position(piece, position) for position in range(len(self._sources))
        ]
        plain: Plain = []
        computed = b""
        for number in piece.run:
            stripe = replace(piece, run=range(number, number + 1))
            shards = [
                (position, [blocks[number]])
                for position, blocks in enumerate(intact)
                if number in blocks
            ]
            choices = list_choices(shards, piece.part.k)
            match = await search_in_threads(runtime, stripe, choices, digests)
            if match is None:
                raise CorruptError(f"stripe {number} has too few intact blocks")
            if digests is None and not stripe.is_whole:
                deviating = await runtime.offload(
                    partial(find_deviating, stripe, shards, match.choice)
                )
                self._has_guessed |= bool(deviating)
            plain += match.plain
            computed += match.digests
        return plain, computed

    async def move_shard(self, header: ShardHeader, drive: Drive) -> None:
        """Stores the intact blocks of a position, if any, on its new drive, which must be one of this node.

        The other blocks fail their checksums there too. Raises UnavailableError or DriveError.
        """
        digests = await self._read_digests()
        position = header.position
        intact = 0
        stage = drive.open_stage(header, self._part.size // header.k + 1, for_repair=True)
        try:
            for piece in self._chunks():
                blocks = await self._read_position(piece, position)
                self._require_answers()
                intact += len(blocks)
                await stage.write(
                    [
                        blocks.get(stripe) or LostBlock(self._shape.block_bytes(stripe))
                        for stripe in piece.run
                    ]
                )
            if intact:
                await stage.close(digests or bytes(DIGEST_BYTES * self._shape.stripes))
                if intact < self._shape.stripes or digests is None:
                    drive.report_bad_shard(header, "it was damaged before it moved to this drive")
        finally:
            stage.abort()

    def _chunks(self) -> Iterator[Piece]:
        """Yields the chunks of the whole body, in order."""
        size = self._part.size
        if not size:
            return
        for run in self._shape.chunks_for(0, size):
            yield Piece(self._part, self._shape, run, 0, size)

    def _require_answers(self) -> None:
        """Raises UnavailableError if a drive has given no definite answer, and has not been written off."""
        if awaited := (self._silent | self._doubted).difference(self._written_off):
            raise UnavailableError(
                f"drive {min(awaited).hex()[:8]} does not answer, and may have the missing data. Bring it back, or "
                "if it is permanently lost, run `storectl drive replace` or `storectl drive retire`"
            )

    async def _read_digests(self) -> bytes | None:
        """Returns the stripe digests from the first shard in which they match the record, or else None."""
        whole = Piece(self._part, self._shape, range(self._shape.stripes), 0, self._part.size)
        for position, drives in enumerate(self._sources):
            for drive in drives:
                read = partial(
                    drive.read_digests, whole.shard(self._owner, position), len(whole.run)
                )
                with suppress(DriveError):
                    digests = await self._ask(drive, read)
                    if digest_root(digests) == self._part.digest_root:
                        return digests
        return None

    async def _read_position(self, piece: Piece, position: int) -> dict[int, memoryview]:
        """Returns the intact blocks of a chunk at one position, by stripe."""
        header = piece.shard(self._owner, position)
        blocks = dict[int, memoryview]()
        for drive in self._sources[position]:
            if len(blocks) < len(piece.run):
                blocks |= await self._read_run(drive, header, piece.run)
        return blocks

    async def _read_run(
        self, drive: Drive, header: ShardHeader, run: range
    ) -> dict[int, memoryview]:
        """Returns the intact blocks of a shard in the stripes `run`, by stripe. It finds corrupt ones by bisection."""
        lengths = self._shape.block_lengths(run.start, run.stop)
        try:
            blocks = await self._ask(drive, partial(drive.read_blocks, header, run.start, lengths))
        except DriveError as error:
            if len(run) == 1 or not isinstance(error, ShardCorruptError):
                return {}
            first = await self._read_run(drive, header, run[: len(run) // 2])
            return first | await self._read_run(drive, header, run[len(run) // 2 :])
        return dict(zip(run, blocks, strict=True))

    async def _ask[T](self, drive: Drive, read: Callable[[], Awaitable[T]]) -> T:
        """Returns the result of a read from a drive, and notes whether the drive has given a definite answer.

        That a shard is missing or corrupt is a definite answer, and is raised as such. After any other failure or a
        timeout, this raises a plain DriveError, and the drive is not asked again.
        """
        if drive.state in SERVING_FILES and drive.drive_id not in self._silent:
            with trio.move_on_after(self._context.settings.stage_seconds):
                try:
                    return await read()
                except DriveError as error:
                    if drive.state not in ANSWERING:
                        self._doubted.add(drive.drive_id)
                    if isinstance(error, ShardMissingError | ShardCorruptError):
                        raise
        self._silent.add(drive.drive_id)
        raise DriveError("the drive does not answer")
