"""Handles a body whose positions get other drives between the start of its upload and its commit.

A record may refer to a body only if enough of its shards are durable on the drives that hold their positions (I4). A
shard on a former drive therefore does not count, and is copied to the new drive if the body needs it.
"""

from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

import trio
from msgspec.structs import replace

from cluster.base.errors import UnavailableError
from cluster.base.ids import RowKey
from cluster.drives.drive import Drive, DriveError
from cluster.erasure.geometry import Geometry
from cluster.erasure.shard_format import ShardHeader
from cluster.layout.document import Layout
from cluster.layout.partitions import Code, Partition, Position
from cluster.layout.position_set import PositionSet
from cluster.metadata.register_client import RegisterRef
from cluster.objects.context import StoreContext
from cluster.objects.write.target_choice import Target
from cluster.register.keys import owner_row
from cluster.register.mutations import PutVersion
from cluster.register.partitions import partition_of
from cluster.register.records import Part

_REPLACED = "drives were replaced during the write"
_RECODED = "the erasure code of the store changed during the write"


async def follow_moves(context: StoreContext, ref: RegisterRef, part: Part, target: Target) -> Part:
    """Returns a part that was stored on `target`, with only the shards that are in place under the current layout.

    If too few are, it copies shards to the new drives of their positions. Without spare parity, every upload that is
    running during a move would fail otherwise. Raises UnavailableError if that does not help.
    """
    owner = owner_row(ref.row)
    drives = target.drives
    before = target.partition
    # Copying takes time, in which the layout can change again.
    while (partition := _partition_in(context.layout(), owner)) is not before:
        new_drives = context.drives_for(owner)
        pairs = _pair_positions(part, before, partition)
        moved = PositionSet.of(
            position for position, (old, new) in pairs if not _has_stayed(old, new)
        )
        staged = PositionSet(part.staged)
        in_place = staged - moved
        # Only as many shards are copied as the commit needs. Repair rebuilds the others later.
        for position in staged & moved:
            if len(in_place) >= target.needed:
                break
            with suppress(DriveError, trio.TooSlowError):
                await _copy_shard(
                    context, owner, part, position, drives[position], new_drives[position]
                )
                in_place |= PositionSet.of([position])
        part = replace(part, staged=in_place.bitmap)
        drives = new_drives
        before = partition
        if moved and len(in_place) < target.needed:
            raise UnavailableError(_REPLACED)
        if not moved:
            break
    return part


async def _copy_shard(
    context: StoreContext, owner: RowKey, part: Part, position: int, source: Drive, target: Drive
) -> None:
    """Copies the shard at a position, chunk by chunk, and makes it durable. Raises DriveError, TooSlowError."""
    shape = Geometry(size=part.size, k=part.k, block=part.block, chunk=context.layout().chunk)
    header = ShardHeader(
        data_id=part.data_id,
        owner=owner,
        position=position,
        k=part.k,
        m=part.m,
        block=part.block,
        codec=part.codec,
    )
    stage = target.open_stage(header, part.size // part.k + 1)
    seconds = context.settings.stage_seconds
    try:
        runs: Sequence[range] = list(shape.chunks_for(0, part.size)) if part.size else ()
        for run in runs:
            with trio.fail_after(seconds):
                lengths = shape.block_lengths(run.start, run.stop)
                await stage.write(await source.read_blocks(header, run.start, lengths))
        with trio.fail_after(seconds):
            digests = await source.read_digests(header, shape.stripes) if runs else b""
            await stage.close(digests)
    finally:
        stage.abort()


def revise_parts(
    context: StoreContext, owner: RowKey, mutation: PutVersion, begun: Layout
) -> PutVersion | None:
    """Returns a mutation whose parts list only the shards that still count, or None if the layout is still `begun`.

    A commit calls this when the layout may have changed under it. Raises UnavailableError as `without_replaced` does.
    """
    layout = context.layout()
    if layout is begun:
        return None
    version = mutation.version
    parts = tuple(without_replaced(part, owner, begun, layout) for part in version.parts)
    return replace(mutation, version=replace(version, parts=parts))


def without_replaced(part: Part, owner: RowKey, begun: Layout, layout: Layout) -> Part:
    """Returns a new part without its shards on drives that were replaced since the layout `begun`.

    A drive that is still handing its position over counts, since its replacement cannot be complete before it has seen
    the writes of this epoch. Raises UnavailableError if too few shards remain (I4).
    """
    if part.shared is not None:
        return part
    before = _partition_in(begun, owner)
    now = _partition_in(layout, owner)
    code = Code(part.k, part.m)
    if not layout.admits(now, code):
        raise UnavailableError(_RECODED)
    kept = PositionSet.of(
        position
        for position, (old, new) in _pair_positions(part, before, now)
        if _has_stayed(old, new) or _is_handing_over(old, new)
    )
    in_place = PositionSet(part.staged) & kept
    if len(in_place) < layout.count_needed(before, code):
        raise UnavailableError(_REPLACED)
    return replace(part, staged=in_place.bitmap)


def _pair_positions(
    part: Part, before: Partition, now: Partition
) -> Iterator[tuple[int, tuple[Position, Position]]]:
    """Yields each position of a part, with its entries in the earlier and in the current partition."""
    return enumerate(zip(before.positions[: part.k + part.m], now.positions, strict=False))


def _has_stayed(old: Position, new: Position) -> bool:
    """Returns whether a position has had its drive all the time. One that lost it meanwhile has deleted its shards."""
    return (old.drive, old.since) == (new.drive, new.since)


def _is_handing_over(old: Position, new: Position) -> bool:
    """Returns whether the only change is that a handover, which was copying, has switched to its new drive."""
    return (old.handover, new.handover, old.handover_since) == ("copying", "switched", new.since)


def _partition_in(layout: Layout, owner: RowKey) -> Partition:
    return layout.partition(partition_of(layout.mask, owner))


def require_in_place(
    context: StoreContext, owner: RowKey, begun: Layout, parts: Iterable[Part]
) -> None:
    """Raises UnavailableError if a drive that holds a shard of the new parts was replaced since the layout `begun`."""
    layout = context.layout()
    if layout is begun:
        return
    if any(without_replaced(part, owner, begun, layout) != part for part in parts):
        raise UnavailableError(_REPLACED)
