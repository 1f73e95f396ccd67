"""A drive that is full or too small for a shard never costs an acknowledged object its tolerance for a node's loss."""

import pytest
import trio

from cluster.base.errors import NotFoundError, StorageFullError
from cluster.drives.drive import DriveFullError, DriveState
from cluster.objects import full_drives
from cluster.objects.settings import ObjectSettings
from tests.sim.one_bucket import SIZE, fill_up, new_bucket, run
from tests.sim.quiet_moves import put_upload
from tests.sim.reading import read
from tests.sim.timed_puts import timed_put
from tests.support.sim.scripted import Plan

pytestmark = pytest.mark.sim
STREAMED = 4_500_000  # more than a chunk: it cannot be coded again once it is under way


def refuse_shards(drive):
    """Lets an active drive refuse all shards, as one does whose free space is too small for them."""
    refused = []

    def open_stage(header, *_, **__):
        refused.append(header)
        raise DriveFullError("the object does not fit")

    drive.open_stage = open_stage
    return refused


async def read_without_the_second_node(world, size, key=b"key"):
    await trio.sleep(2)  # for late shards
    world.crash(world.nodes[1])
    store = world.processes[world.nodes[0]].store
    await read(store, await store.get_bucket("sim"), key, size)


@pytest.mark.long
@pytest.mark.parametrize(
    ("ack", "size"), [("shards", 5_000), ("node", 5_000), ("shards", STREAMED)]
)
@pytest.mark.parametrize("position", [0, 2], ids=["local", "remote"])
@pytest.mark.parametrize("how", ["known", "unknown", "too small"])
def test_an_object_beside_a_full_drive_survives_the_loss_of_another_node(ack, size, position, how):
    async def work(world):
        await timed_put(world, 5_000)
        if how == "too small":
            refuse_shards(world.bare[0][position])
        else:
            world.bare[0][position].faults.full = True
            await trio.sleep(2 if how == "known" else 0)
        _, part = await timed_put(world, size)
        assert part.k == 3
        await read_without_the_second_node(world, size)

    run(work, Plan(objects=ObjectSettings(ack=ack)))


def test_parts_beside_two_full_drives_survive_the_loss_of_another_node():
    async def work(world):
        store, bucket, _ = await new_bucket(world)
        for position in (2, 5):
            world.bare[0][position].faults.full = True
        await put_upload(store, bucket, b"key", SIZE)
        await read_without_the_second_node(world, SIZE)

    run(work)


def test_a_drive_that_fills_up_in_the_middle_of_a_put_fails_it_and_the_next_one_succeeds():
    async def work(world):
        with pytest.raises(StorageFullError, match="1 of 6 drives are out of space"):
            await timed_put(world, 4 * STREAMED, happens=lambda: fill_up(world, 1))
        store = world.processes[world.nodes[0]].store
        with pytest.raises(NotFoundError):
            await store.get(await store.get_bucket("sim"), b"key")
        await timed_put(world, STREAMED)
        await read_without_the_second_node(world, STREAMED)

    run(work)


def test_a_drive_that_refused_a_shard_is_spared_for_a_while_and_then_asked_again(monkeypatch):
    monkeypatch.setattr(full_drives, "REFUSAL_SECONDS", 3.0)

    async def work(world):
        drive = world.bare[0][2]
        refused = refuse_shards(drive)
        assert [(await timed_put(world, SIZE))[1].k for _ in range(3)] == [3] * 3
        assert [header.k for header in refused].count(4) == 1
        del drive.open_stage
        await trio.sleep(3)
        assert (await timed_put(world, SIZE))[1].k == 4

    run(work)


def test_a_full_drive_that_goes_out_of_service_still_counts_as_full():
    async def work(world):
        fill_up(world, 1)
        await timed_put(world, SIZE)
        world.bare[0][0].vanish()
        assert (await timed_put(world, SIZE))[1].k == 3

    run(work)


def test_an_exhausted_drive_counts_as_full_for_a_node_that_has_never_seen_it_answer():
    async def work(world):
        world.bare[0][2]._state = DriveState.EXHAUSTED
        await trio.sleep(2)
        await timed_put(world, SIZE)
        await read_without_the_second_node(world, SIZE)

    run(work)
