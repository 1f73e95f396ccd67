"""Moves object data to another erasure set: copies its shards there, then updates the record to refer to the copy."""

from collections.abc import Awaitable, Callable, Collection
from contextlib import aclosing, suppress
from functools import partial

from msgspec.structs import replace

from cluster.base.errors import ClusterError
from cluster.base.ids import DataId, data_id_hlc
from cluster.erasure.geometry import Geometry
from cluster.layout.document import Layout
from cluster.metadata.table import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.model import PutRequest, Seal
from cluster.objects.read.chunk_read import ChunkRead, Piece
from cluster.objects.read.get import PartsReader, StoredObject
from cluster.objects.read.source import ObjectSource
from cluster.objects.spill.registers import finish_move
from cluster.objects.write.put import require_in_place, without_replaced
from cluster.objects.write.sharded_put import store_shards
from cluster.register.keys import is_spill, owner_row
from cluster.register.mutations import MoveListedParts, MovePart
from cluster.register.records import BodyRef, Part, Version, make_part_list

_ShouldContinue = Callable[[Part], Awaitable[bool]]
_LISTED_AT_ONCE = 16  # parts that are copied per rewrite of a long part list


class Mover:
    """Moves the parts of one register's versions out of their home set, which is full.

    Each copy is read back before the record refers to it. The drives remove the old shards after the grace period.
    """

    def __init__(self, context: StoreContext, ref: RegisterRef, max_put_ms: int) -> None:
        self._context, self._ref, self._max_put_ms = context, ref, max_put_ms

    async def move(self, version: Version, should_continue: _ShouldContinue) -> None:
        """Moves the version's parts that are in the home set, and stops if the version changes. Raises ClusterError.

        `should_continue` is called after each copy. If it returns False, no further part is copied.
        """
        context, ref = self._context, self._ref
        parts = await StoredObject(context, ref, version, {}).parts()
        left = [part for part in reversed(parts) if part.set_id == ref.set_id and part.size]
        if left and is_spill(ref.row):
            # Until the move into this spill register is finished, readers use the key's record, which would still refer
            # to the old shards.
            await finish_move(context.table, replace(ref, row=owner_row(ref.row)))
        at_once = 1 if version.body is None else _LISTED_AT_ONCE
        while left:
            begun = context.layout()
            copies = await self._copy_some(left, at_once, should_continue)
            if not copies:
                return
            if version.body is None:
                is_moved = await self._commit_part(version, *copies.popitem(), begun)
            else:
                context.clock.advance_past(version.version_ballot)
                intro = context.clock.tick()
                copies = {old: replace(copy, intro=intro) for old, copy in copies.items()}
                parts = tuple(copies.get(part.data_id, part) for part in parts)
                body = await self._commit_list(version, parts, copies.values(), begun)
                is_moved, version = body is not None, replace(version, body=body)
            if not is_moved:
                return  # the copies are garbage

    async def _copy_some(
        self, left: list[Part], most: int, should_continue: _ShouldContinue
    ) -> dict[DataId, Part]:
        """Pops up to `most` parts from `left` and returns their copies. Clears `left` if the move should stop."""
        copies: dict[DataId, Part] = {}
        with suppress(ClusterError):  # the next round tries again
            while left and len(copies) < most:
                part = left.pop()
                copy = await _copy(self._context, self._ref, part)
                if copy.set_id == part.set_id:  # the home set has free space again
                    break
                if not await should_continue(part):
                    left.clear()
                await _read_back(self._context, self._ref, copy)
                copies[part.data_id] = copy
        if len(copies) < most:
            left.clear()
        return copies

    async def _commit_part(self, version: Version, old: DataId, copy: Part, begun: Layout) -> bool:
        move = MovePart(
            version_ballot=version.version_ballot,
            old=old,
            copy=copy,
            until_ms=self._until_ms([copy]),
        )

        def revise() -> MovePart | None:
            layout = self._context.layout()
            if layout is begun:
                return None
            return replace(move, copy=without_replaced(copy, begun, layout))

        return (await self._context.table.commit(self._ref, move, revise=revise)).wrote

    async def _commit_list(
        self, version: Version, parts: tuple[Part, ...], copies: Collection[Part], begun: Layout
    ) -> BodyRef | None:
        """Commits a new part list and returns its reference, or None if the version has changed."""
        assert version.body is not None
        new, bodies = make_part_list(parts)
        move = MoveListedParts(
            version_ballot=version.version_ballot,
            old=version.body,
            new=new,
            until_ms=self._until_ms(copies),
        )
        revise = partial(require_in_place, self._context, begun, copies)
        done = await self._context.table.commit(self._ref, move, bodies=bodies, revise=revise)
        return new if done.wrote else None

    def _until_ms(self, copies: Collection[Part]) -> int:
        return min(data_id_hlc(copy.data_id) for copy in copies) + self._max_put_ms


async def _copy(context: StoreContext, ref: RegisterRef, part: Part) -> Part:
    reader = PartsReader(context, ref, None, _cut(context, part))
    await reader.load_first()
    async with aclosing(ObjectSource(part.size, reader)) as source:
        seal = Seal(etag=part.etag, attributes=part.attributes)
        request = PutRequest(source=source, seal=lambda _: seal)
        copy, _ = await store_shards(context, ref, request, bytearray(), part.number)
    return copy


async def _read_back(context: StoreContext, ref: RegisterRef, part: Part) -> None:
    """Verifies a copy by reading its shards directly. A PartsReader would fall back to the original on failure."""
    digests = None
    for piece in _cut(context, part):
        await context.buffers.reserve(piece.held_bytes)
        try:
            _, digests = await ChunkRead(context, owner_row(ref.row), piece).run(digests)
        finally:
            context.buffers.unreserve(piece.held_bytes)


def _cut(context: StoreContext, part: Part) -> list[Piece]:
    shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=context.layout().chunk)
    return [Piece(part, shape, run, 0, part.size) for run in shape.chunks_for(0, part.size)]
