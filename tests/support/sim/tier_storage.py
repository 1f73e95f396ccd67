"""Simulated remote storage for tiers."""

from contextlib import asynccontextmanager
from functools import partial

import attrs
import trio

from cluster.base.errors import CorruptError
from cluster.objects.tier_storage import TierUnavailableError

TIERS = ("COLD", "ICE")
FOREIGN = ("COLD", b"of someone else!")


@attrs.define
class SimTiers:
    """The contents and faults of the tiers. `on_step` is called before and after each change."""

    copies: dict = attrs.field(factory=lambda: {FOREIGN: b"not ours"})
    partial: set = attrs.field(factory=set)
    is_down: bool = False
    corrupts: bool = False  # whether new copies are corrupted
    loses_answers: bool = False  # a change takes effect, and is reported as failed
    on_step: object = lambda: None


@attrs.frozen
class SimStorage:
    """The TierStorage of one process, which ends with it. It passes tests/e2e/tier/test_storage.py."""

    tiers: SimTiers
    died: trio.Event

    async def _reach(self, tier, *, is_answer=False):
        await trio.sleep(0.005)
        if self.died.is_set() or self.tiers.is_down or (is_answer and self.tiers.loses_answers):
            raise TierUnavailableError(tier, "no answer")

    async def list_tiers(self):
        await trio.lowlevel.checkpoint()
        return TIERS

    async def write(self, tier, copy_id, source):
        await self._reach(tier)
        self.tiers.partial.add((tier, copy_id))
        self.tiers.on_step()
        data = bytearray()
        for start in range(0, source.size, 3 * source.alignment):
            async with source.open(start, min(start + 3 * source.alignment, source.size)) as frames:
                async for frame in frames:
                    data += frame
            await self._reach(tier)
        data[len(data) // 2] ^= self.tiers.corrupts
        self.tiers.partial.discard((tier, copy_id))
        self.tiers.copies[tier, copy_id] = bytes(data)
        self.tiers.on_step()
        await self._reach(tier, is_answer=True)

    @asynccontextmanager
    async def read(self, tier, copy_id, start, stop):
        await self._reach(tier)
        if start >= len(self.tiers.copies.get((tier, copy_id), b"")):
            raise CorruptError("no such copy or range")
        yield _Pieces(partial(self._reach, tier), self.tiers.copies[tier, copy_id][start:stop])

    async def delete(self, tier, copy_id, *, may_be_partial):
        await self._reach(tier)
        if may_be_partial:
            self.tiers.partial.discard((tier, copy_id))
        self.tiers.copies.pop((tier, copy_id), None)
        self.tiers.on_step()
        await self._reach(tier, is_answer=True)


@attrs.define
class _Pieces:
    reach: object
    data: bytes

    def __aiter__(self):
        return self

    async def __anext__(self):
        if not self.data:
            raise StopAsyncIteration
        await self.reach()
        piece, self.data = self.data[:20_000], self.data[20_000:]
        return piece
