"""Frees what only removed snapshots have needed."""

from collections.abc import Awaitable, Callable
from functools import partial

import trio
from msgspec.structs import replace

from cluster.base.clock import BALLOT_ZERO
from cluster.base.ids import RowKey
from cluster.base.supervision import run_for_each
from cluster.metadata.register_client import RegisterClient, RegisterRef
from cluster.metadata.scan import ScannedRow, Scanner, Span
from cluster.objects.context import StoreContext
from cluster.objects.model import Bucket
from cluster.objects.spill.aliases import remove_alias
from cluster.objects.spill.overflow import Overflows, finish_overflow, list_held
from cluster.objects.spill.registers import finish_move
from cluster.register.keys import end_of, is_object, object_row, owner_row, spills_span
from cluster.register.messages import Skip
from cluster.register.overflow import EndOverflow, Prune, prune
from cluster.register.records import KeyState, Version

_PAGE_ROWS = 128
_ROWS_AT_ONCE = 8

# Lets clients go first after each page. It gets the Trio time at which the page began.
type Pause = Callable[[float], Awaitable[None]]


async def prune_bucket(context: StoreContext, bucket: Bucket, pause: Pause) -> None:
    """Drops from all registers of a bucket what none of its snapshots shows. Raises ClusterError.

    The drives must have been fenced at the bucket's generation, so that no write keeps more for a removed snapshot.
    The scan is repeated until it finds nothing, because versions may move to a register that it has passed.
    """
    objects = object_row(bucket.bucket_id, b"")
    spans = [(objects, end_of(objects)), spills_span(bucket.bucket_id)]
    pruning = _Pruning(context, bucket)
    while True:
        changed_before = pruning.changed
        for start, stop in spans:
            await pruning.scan(start, stop, pause)
        if pruning.changed == changed_before:
            return


class _Pruning:
    """One run of `prune_bucket`. `changed` counts the registers in which it has found work."""

    def __init__(self, context: StoreContext, bucket: Bucket) -> None:
        self._context = context
        self._registers = context.registers
        self._bucket = bucket
        self.changed = 0

    async def scan(self, start: RowKey, stop: RowKey, pause: Pause) -> None:
        """Prunes the registers of a range."""
        cursor: RowKey | None = start
        while cursor is not None and cursor < stop:
            begun = trio.current_time()
            rows, cursor = await self._context.buckets.retry_after_fence(
                self._bucket, partial(self._read_page, cursor, stop)
            )
            await run_for_each(rows, self._visit, _ROWS_AT_ONCE)
            await pause(begun)

    async def _read_page(
        self, start: RowKey, stop: RowKey, bucket: Bucket
    ) -> tuple[list[ScannedRow], RowKey | None]:
        self._bucket = bucket
        span = Span(start=start, stop=stop, bucket_epoch=bucket.epoch)
        return await Scanner(self._registers).scan_without(span, _PAGE_ROWS, Skip.NOT_KEPT)

    async def _visit(self, scanned: ScannedRow) -> None:
        state = scanned.state or KeyState()
        if self._has_unneeded(state):
            self.changed += 1
            await self._run(self._prune, scanned.row)
        elif state.overflow is not None:
            await self._run(self._forget_empty_overflows, scanned.row)

    def _has_unneeded(self, state: KeyState) -> bool:
        """Also looks at the versions that a move has frozen."""
        thawed = replace(state, spilled=None, overflow=None)
        return prune(Prune(), thawed, self._bucket.keeping, BALLOT_ZERO) is not None

    async def _run(self, step: Callable[[RegisterRef], Awaitable[None]], row: RowKey) -> None:
        """Runs a step with the present snapshots of the bucket."""
        await self._context.buckets.retry_after_fence(
            self._bucket, lambda bucket: step(RegisterRef(row, bucket.epoch, bucket))
        )

    async def _prune(self, ref: RegisterRef) -> None:
        registers = self._registers
        if not is_object(ref.row):
            await _finish_moves(registers, ref)  # until then, the register may hold only copies
        if not await _prune_register(registers, ref, Prune()):
            await _finish_moves(registers, ref)

    async def _forget_empty_overflows(self, ref: RegisterRef) -> None:
        state = await finish_overflow(self._registers, ref)
        if state.overflow is None:
            return
        if await anext(Overflows(self._registers, ref, state), None) is None:
            await self._registers.commit(ref, EndOverflow(since=state.overflow.changed))


async def drop_lost_version(registers: RegisterClient, ref: RegisterRef, lost: Version) -> None:
    """Takes a deleted version out of all snapshots, because its data is lost. Raises ClusterError."""
    mutation = Prune(lost=lost.version_ballot)
    while True:
        await _finish_moves(registers, ref)
        holders = [
            holder
            for holder, version in await list_held(registers, ref, lost.version_id)
            if version.ended and version.version_ballot == lost.version_ballot
        ]
        if not holders:
            return
        await _prune_register(registers, holders[0], mutation)


async def _prune_register(registers: RegisterClient, ref: RegisterRef, mutation: Prune) -> bool:
    """Returns whether that is done. Otherwise the versions are frozen by a move, or have begun one."""
    done = await registers.commit(ref, mutation)
    remaining = {version.version_ballot for version in done.state.kept}
    own = replace(ref, row=owner_row(ref.row))
    for version in done.base.kept:
        if version.version_ballot not in remaining:
            await remove_alias(registers, own, version)
    return done.wrote and done.state.overflow is None


async def _finish_moves(registers: RegisterClient, ref: RegisterRef) -> None:
    own = replace(ref, row=owner_row(ref.row))
    await finish_move(registers, own)
    await finish_overflow(registers, own)
