"""After a change of the layout, requests wait for the drives of nodes that adopt it a moment later."""

import contextlib

import pytest
import trio
from msgspec.structs import replace

from cluster.base.errors import QuorumError
from tests.support.healing.world import world

SECONDS = 0.7


@contextlib.asynccontextmanager
async def changing(*, adopting=(1, 2, 3)):
    """A node whose own drive alone has the newest layout; those that are `adopting` get it soon."""
    async with world() as w, trio.open_nursery() as nursery:
        await w.put(inline=b"before")
        newest = replace(w.layout, epoch=2)
        await w.adopt(newest, [0])

        async def adopt():
            await trio.sleep(SECONDS)
            await w.adopt(newest, adopting)

        nursery.start_soon(adopt)
        yield w


async def test_a_read_waits_for_a_quorum_to_adopt_the_layout(autojump_clock):
    async with changing() as w:
        assert (await w.registers.read(w.ref())).state.live.size == 1


async def test_a_write_waits_for_a_quorum_to_adopt_the_layout(autojump_clock):
    async with changing() as w:
        await w.delete()
        assert (await w.registers.read(w.ref())).state.live is None


async def test_the_wait_for_drives_that_never_adopt_the_layout_is_short(autojump_clock):
    async with changing(adopting=()) as w:
        for ask in (lambda: w.registers.read(w.ref()), w.delete):
            begun = trio.current_time()
            with pytest.raises(QuorumError):
                await ask()
            assert trio.current_time() - begun < 10
