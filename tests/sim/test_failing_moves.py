"""A move out of a full set that fails on its way loses nothing, and leaves little behind."""

from random import Random

import pytest
import trio

from cluster.base.errors import OutcomeUnknownError
from cluster.drives.drive import ShardCorruptError
from cluster.healing.rebalance import data_moves as moving
from cluster.healing.settings import HealingSettings
from cluster.metadata.commit import TableSettings
from cluster.objects.model import Versioning
from cluster.register.age_rule import Limits
from cluster.register.messages import Accept, Failed
from tests.drives.memory.drive import MemoryDrive
from tests.sim.content import put_request
from tests.sim.spread import Plan
from tests.sim.test_data_sets import bucket_in_the_first_set, fill_up, run
from tests.sim.test_full_set_relief import PLAN, parts_of, put_upload
from tests.sim.test_puts import holders
from tests.sim.test_reads import read
from tests.sim.test_superfluous import upkeep

pytestmark = pytest.mark.sim
SIZE = 17 * 9000
IN_RECORD_AND_LIST = pytest.mark.parametrize("count", [3, 17])


async def upload(world, count):
    store, bucket, key = await bucket_in_the_first_set(world)
    world.nursery.start_soon(upkeep, world)
    place = store, await store.set_versioning(bucket, Versioning.ENABLED), key()
    await put_upload(*place, SIZE, count)
    return place


def fail_reads(monkeypatch, is_bad):
    read_blocks = MemoryDrive.read_blocks

    async def failing(drive, header, *more):
        if is_bad(drive, header):
            raise ShardCorruptError("a bad disk")
        return await read_blocks(drive, header, *more)

    monkeypatch.setattr(MemoryDrive, "read_blocks", failing)


@IN_RECORD_AND_LIST
def test_a_copy_that_cannot_be_read_back_does_not_replace_its_original(monkeypatch, count):
    async def work(world):
        place = await upload(world, count)
        fail_reads(monkeypatch, lambda drive, _: drive in world.bare[1])
        fill_up(world, 0)
        await trio.sleep(30)
        await read(*place, SIZE)

    run(work, PLAN)


def test_the_copies_before_an_unreadable_part_are_not_made_in_vain(monkeypatch):
    async def work(world):
        place = await upload(world, 17)
        bad = (await parts_of(*place))[15]
        fail_reads(monkeypatch, lambda _, header: header.data_id == bad.data_id)
        fill_up(world, 0)
        await trio.sleep(30)
        assert [part.set_id for part in await parts_of(*place)][:16] == [1] * 15 + [0]

    run(work, PLAN)


def test_a_move_ends_when_its_set_has_room_again(monkeypatch):
    async def work(world):
        place, copy = await upload(world, 17), moving._copy
        before = await parts_of(*place)

        async def copy_and_make_room(*args):
            made = await copy(*args)
            for drive in world.bare[0]:
                drive.faults.full = False
            await trio.sleep(3)
            return made

        monkeypatch.setattr(moving, "_copy", copy_and_make_room)
        fill_up(world, 0)
        await trio.sleep(30)
        after = await parts_of(*place)
        assert (after[0].set_id, after[1:]) == (1, before[1:])

    run(work, PLAN)


@IN_RECORD_AND_LIST
def test_a_move_of_an_old_version_is_not_chosen_after_its_copies_were_collected(monkeypatch, count):
    """One drive has accepted it, and its node is away for longer than unreferenced data is kept."""
    limits, submit = Limits(max_put_ms=20_000, op_ttl_ms=20_000), MemoryDrive.submit

    async def go_on(_):
        return True

    async def work(world):
        store, bucket, key = await upload(world, count)
        version_id = (await store.get(bucket, key)).version.version_id
        for _ in range(18):
            await store.put(bucket, key, put_request((1, 10), Random(1)))
        fill_up(world, 0)
        await trio.sleep(5)
        found = await store.get(bucket, key, version_id)

        def accept_on_one(drive, request, reply):
            if isinstance(request, Accept) and drive is not world.bare[0][0]:
                reply(Failed("the message is lost"))
            else:
                submit(drive, request, reply)

        mover = moving.Mover(store.context, found._ref, limits.max_put_ms)
        with monkeypatch.context() as patch:
            patch.setattr(MemoryDrive, "submit", accept_on_one)
            with pytest.raises(OutcomeUnknownError):
                await mover.move(found.version, go_on)
        world.crash(world.nodes[0])
        await trio.sleep(120)
        world.start(world.nodes[0])
        await trio.sleep(60)
        parts = await parts_of(world.lives[world.nodes[0]].store, bucket, key, version_id)
        assert [len(holders(world, part, part.set_id)) for part in parts] == [6] * count

    healing = HealingSettings(limits=limits, relief_seconds=1e6)
    table = TableSettings(op_ttl_ms=limits.op_ttl_ms)
    run(work, Plan(sets=2, limits=limits, table=table, healing=healing))
