"""Bodies move out of a set that is full while another one has room; clients notice nothing."""

from random import Random

import pytest
import trio

from cluster.base.errors import NotFoundError, UnavailableError
from cluster.drives.drive import DriveUsage
from cluster.erasure.profile import Profile
from cluster.healing.rebalance import data_moves as moving
from cluster.healing.rebalance.full_sets import has_space_for_moves
from cluster.healing.settings import HealingSettings
from cluster.metadata.table import Table
from cluster.objects.model import PartChoice, Seal, Versioning
from cluster.register.spill import MoveVersions
from tests.objects.local_store import read_range
from tests.sim.content import content, part_request, put_request
from tests.sim.mutants import replaced
from tests.sim.spread import Plan
from tests.sim.test_data_sets import SIZE, bucket_in_the_first_set, fill_up, run
from tests.sim.test_puts import holders
from tests.sim.test_reads import read
from tests.sim.test_superfluous import upkeep

pytestmark = pytest.mark.sim
PLAN = Plan(sets=2, healing=HealingSettings(relief_seconds=5.0))


async def parts_of(store, bucket, key, version_id=None):
    return await (await store.get(bucket, key, version_id)).parts()


async def put_upload(store, bucket, key, size, count=3):
    upload, choices = await store.create_upload(bucket, key, b""), []
    data, step = content((1, size)), -(-size // count)
    for number in range(count):
        piece = part_request(data[number * step : (number + 1) * step], Random(1))
        part = await store.put_part(bucket, key, upload, number + 1, piece)
        choices.append(PartChoice(number=number + 1, etag=part.etag))
    seal = Seal(etag="upload", attributes=b"")
    await store.complete_upload(bucket, key, upload, choices, lambda *_: seal)


@pytest.mark.parametrize("state", ["full", "out_of_space"])
def test_bodies_of_a_full_set_move_to_one_with_room(state):
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(upkeep, world)
        single, upload, small = key(), key(), key()
        before = await store.put(bucket, single, put_request((1, SIZE), Random(1)))
        await put_upload(store, bucket, upload, SIZE)
        await store.put(bucket, small, put_request((1, 1000), Random(1)))
        old = [*before.parts, *await parts_of(store, bucket, upload)]
        assert {part.set_id for part in old} == {0}
        for drive in world.bare[0]:
            setattr(drive.faults, state, True)
        await trio.sleep(30)
        after = (await store.get(bucket, single)).version
        assert (after.version_ballot, after.etag, after.mtime_ms) == (
            before.version_ballot, before.etag, before.mtime_ms,
        )  # fmt: skip
        new = [*after.parts, *await parts_of(store, bucket, upload)]
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 4
        assert [holders(world, part, 0) for part in old] == [[]] * 4
        for name, size in ((single, SIZE), (upload, SIZE), (small, 1000)):
            await read(store, bucket, name, size)

    run(work, PLAN)


def test_an_object_with_a_long_part_list_moves_under_its_readers_and_leaves_nothing_behind():
    size = 40 * 9000

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(upkeep, world)
        name = key()
        await put_upload(store, bucket, name, size, 40)
        old, found = await parts_of(store, bucket, name), await store.get(bucket, name)
        begun = await (await store.get(bucket, name)).open(0, size)
        fill_up(world, 0)
        await trio.sleep(60)
        new = await parts_of(store, bucket, name)
        assert [(p.number, p.etag) for p in new] == [(p.number, p.etag) for p in old]
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 40
        assert [holders(world, part, 0) for part in old] == [[]] * 40
        for reader in (begun, await found.open(0, size)):
            data = b""
            while (buffers := await reader.next()) is not None:
                data += b"".join(buffers)
            await reader.aclose()
            assert data == content((1, size))
        await store.delete(bucket, name)
        await trio.sleep(60)
        assert [holders(world, part, 1) for part in new] == [[]] * 40

    run(work, PLAN)


def test_a_drive_that_missed_copies_of_listed_parts_gets_them():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        name, copy = key(), moving._copy

        async def copy_without_a_drive(*args):
            world.bare[1][2].faults.out_of_space = True
            made = await copy(*args)
            world.bare[1][2].faults.out_of_space = False
            return made

        await put_upload(store, bucket, name, 17 * 9000, 17)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(moving, "_copy", copy_without_a_drive)
            fill_up(world, 0)
            await trio.sleep(90)
        new = await parts_of(store, bucket, name)
        assert {part.staged for part in new} == {0b111011}
        assert [holders(world, part, 1) for part in new] == [list(range(6))] * 17

    run(work, PLAN)


def test_old_versions_in_spill_registers_move_too():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        bucket, name = await store.set_versioning(bucket, Versioning.ENABLED), key()
        made = [await store.put(bucket, name, put_request((1, 9000), Random(1))) for _ in range(18)]
        fill_up(world, 0)
        await trio.sleep(30)
        for version in made:
            (part,) = await parts_of(store, bucket, name, version.version_id)
            assert part.set_id == 1
            assert part.data_id != version.parts[0].data_id

    run(work, PLAN)


def test_versions_stay_readable_where_a_move_to_a_spill_register_was_interrupted():
    def failing(commit):
        async def fail_last_step(table, ref, mutation, **options):
            if isinstance(mutation, MoveVersions):
                raise UnavailableError("the node has died")
            return await commit(table, ref, mutation, **options)

        return fail_last_step

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(upkeep, world)
        bucket, name = await store.set_versioning(bucket, Versioning.ENABLED), key()
        with replaced(Table, "commit", failing):
            requests = [put_request((number, 9000), Random(1)) for number in range(17)]
            made = [await store.put(bucket, name, request) for request in requests]
            await trio.sleep(1)
        fill_up(world, 0)
        await trio.sleep(60)
        assert holders(world, made[0].parts[0], 0) == []
        for number, version in enumerate(made):
            found = await store.get(bucket, name, version.version_id)
            assert await read_range(found, 0, 9000) == content((number, 9000))

    run(work, PLAN)


@pytest.mark.parametrize("newer_versions", [0, 17])
def test_a_download_goes_on_when_its_object_has_moved(newer_versions):
    size = 12_000_000

    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(upkeep, world)
        bucket, name = await store.set_versioning(bucket, Versioning.ENABLED), key()
        part = (await store.put(bucket, name, put_request((1, size), Random(1)))).parts[0]
        reader = await (await store.get(bucket, name)).open(0, size)
        data = b"".join(await reader.next())
        for _ in range(newer_versions):  # with these, the version moves to a spill register
            await store.put(bucket, name, put_request((2, 1), Random(1)))
        fill_up(world, 0)
        await trio.sleep(30)
        assert holders(world, part, 0) == []
        while (buffers := await reader.next()) is not None:
            data += b"".join(buffers)
        await reader.aclose()
        assert data == content((1, size))

    run(work, PLAN)


@pytest.mark.parametrize("change", ["overwrite", "delete"])
@pytest.mark.parametrize("parts", [1, 17])
def test_a_client_that_changes_an_object_while_it_moves_wins(monkeypatch, change, parts):
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        name, read_back, changed = key(), moving._read_back, []

        async def change_meanwhile(*args):
            await read_back(*args)
            if not changed:
                changed.append(True)
                if change == "delete":
                    await store.delete(bucket, name)
                else:
                    await store.put(bucket, name, put_request((1, 70_000), Random(1)))

        monkeypatch.setattr(moving, "_read_back", change_meanwhile)
        await put_upload(store, bucket, name, SIZE, parts)
        fill_up(world, 0)
        await trio.sleep(30)
        assert changed
        if change == "overwrite":
            await read(store, bucket, name, 70_000)
        else:
            with pytest.raises(NotFoundError):
                await store.get(bucket, name)

    run(work, PLAN)


def test_nothing_moves_to_a_set_that_will_soon_be_full_itself():
    roomy, nearly_full = (
        DriveUsage(total=1600, free=300, available=available) for available in (100, 99)
    )
    assert has_space_for_moves([roomy] * 5, 5)
    assert not has_space_for_moves([roomy] * 4, 5)
    assert not has_space_for_moves([*[roomy] * 5, nearly_full], 5)


def test_one_full_drive_sends_no_body_to_a_set_that_needs_one_machine():
    async def work(world):
        store, bucket, key = await bucket_in_the_first_set(world)
        world.nursery.start_soon(upkeep, world)
        old, new = key(), key()
        await store.put(bucket, old, put_request((1, SIZE), Random(1)))
        world.bare[0][0].faults.full = True
        await trio.sleep(30)
        await store.put(bucket, new, put_request((1, SIZE), Random(1)))
        parts = [*await parts_of(store, bucket, old), *await parts_of(store, bucket, new)]
        assert [(part.set_id, part.k) for part in parts] == [(0, 4), (0, 3)]

    run(work, Plan(sets=2, later_profile=Profile(1, 0), healing=PLAN.healing))
