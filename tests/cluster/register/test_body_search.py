"""A body row is read from the nearest drive that has it. A slow drive costs at most one hedge delay."""

import pytest
import trio

from cluster.base.errors import CorruptError
from cluster.register.messages import ReadBody
from tests.support.healing.world import world

LIST = b"a list of parts" * 100
HEDGE = 0.1  # and some ticks


async def read(w):
    body = (await w.registers.read(w.ref())).state.live.body
    started = trio.current_time()
    data = await w.registers.read_body(w.ref(), body)
    return data, trio.current_time() - started


def asked(w):
    """Counts the body requests to each drive from now on."""
    counts = [0] * len(w.drives)
    for position, drive in enumerate(w.drives):

        def submit(request, reply, position=position, submit=drive.submit):
            counts[position] += isinstance(request, ReadBody)
            submit(request, reply)

        drive.submit = submit
    return counts


def forget(w, *positions):
    """Makes these drives lose the body."""
    for position in positions:
        w.drives[position].crash()
        w.drives[position].disk.index._bodies.clear()


async def test_only_the_nearest_drive_is_asked(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        for position, drive in enumerate(w.drives):
            drive.cost = 0.1 / (1 + position)
        counts = asked(w)
        assert (await read(w))[0] == LIST
        assert counts == [0, 0, 0, 1]


async def test_each_silent_drive_costs_one_hedge_delay(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        await trio.sleep(1)
        with w.hung(0):
            data, seconds = await read(w)
        assert data == LIST
        assert seconds < 2 * HEDGE


async def test_drives_without_the_body_add_no_delay(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        await trio.sleep(1)
        forget(w, 0, 1, 2)
        data, seconds = await read(w)
        assert data == LIST
        assert seconds < HEDGE


async def test_the_search_ends_at_once_if_no_drive_has_the_body(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        await trio.sleep(1)
        forget(w, 0, 1, 2, 3)
        data, seconds = await read(w)
        assert data is None
        assert seconds < HEDGE


async def test_the_search_times_out_if_no_drive_answers(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        body = (await w.registers.read(w.ref())).state.live.body
        with w.hung(0, 1, 2, 3), trio.fail_after(3):
            assert await w.registers.read_body(w.ref(), body) is None


async def test_wrong_bytes_are_rejected(autojump_clock):
    async with world() as w:
        await w.put(listed=LIST)
        await trio.sleep(1)
        for position in range(4):
            w.drives[position].crash()
            bodies = w.drives[position].disk.index._bodies
            if position:
                bodies.update(dict.fromkeys(bodies, b"other bytes"))
        assert (await read(w))[0] == LIST
        w.drives[0].disk.index._bodies.clear()
        w.drives[0].crash()
        with pytest.raises(CorruptError):
            await read(w)


async def test_the_nearest_drive_sends_a_small_object_along_with_its_record(autojump_clock):
    async with world() as w:
        await w.put(inline=b"small")
        await trio.sleep(1)
        askings = []
        for drive in w.drives:

            def submit(request, reply, submit=drive.submit):
                askings.append(request.bodies)
                submit(request, reply)

            drive.submit = submit
        reading = await w.registers.read(w.ref(), bodies=True)
        assert list(reading.bodies.values()) == [b"small"]
        assert askings == [True, False]
        with w.hung(0):
            reading = await w.registers.read(w.ref(), bodies=True)
        assert list(reading.bodies.values()) == [b"small"]
